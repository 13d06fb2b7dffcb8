package bench

import "math"

const (
	// saturated is the utilization from which workers or processors count as a limit.
	saturated = 0.85
	// idleCores is the number of busy cores below which a target mostly waits.
	idleCores = 0.25
)

// noteBusyWorkers adds a note if the operations of an open loop have waited because all workers were busy.
func (g *generator) noteBusyWorkers(r *Result) {
	if g.schedule == nil {
		return
	}
	var busy, delay float64
	for _, w := range g.workers {
		busy += w.busy
		delay += w.delay
	}
	waited := r.Backlog > 0 || delay > busy/10
	if !waited || busy <= saturated*float64(min(g.elapsed, g.duration))*float64(r.Concurrency) {
		return
	}
	round := busy / float64(g.schedule.next.Load())
	needed := math.Ceil(round / g.schedule.interval) // Little's law
	r.note("all %d workers were busy, and the latency includes the wait for one. A reply took %s on average, so this rate needs "+
		"a --concurrency above %.0f. If replies then take longer, the target is the limit",
		r.Concurrency, formatMicros(round/1e3), max(needed, float64(r.Concurrency)))
}

// noteProcessors adds a note if the CPU times suggest that the generator has limited the rate.
func (r *Result) noteProcessors(processors int) {
	remote := len(r.TargetNodes) > 0
	if r.DurationS < 1 || r.CPUSeconds == 0 || (!remote && r.Target != Embedded) {
		return // the times are too coarse, or unknown
	}
	own := r.CPUSeconds / r.DurationS
	target := own
	if remote {
		target = r.TargetCPUSeconds / r.DurationS / float64(len(r.TargetNodes))
	}
	// An open loop that keeps its schedule spends CPU time on waiting precisely.
	hurried := r.Rate == 0 || r.Backlog > r.Ops/100
	switch {
	case remote && hurried && own > saturated*float64(processors):
		r.note("the generator kept its processors busy (GOMAXPROCS=%d), so the target may be able to do more", processors)
	case r.Rate == 0 && target < idleCores:
		r.note("a node used only %.2f cores while the %d workers waited for replies, so a higher --concurrency may raise the rate", target, r.Concurrency)
	}
}
