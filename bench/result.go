package bench

import (
	"fmt"
	"time"

	"github.com/HdrHistogram/hdrhistogram-go"
)

// Result is the outcome of a run. Scripts depend on its JSON form, which must stay compatible.
type Result struct {
	Target   string `json:"target"`
	Workload string `json:"workload"`
	Store    string `json:"store"`
	// Call lists the user's methods that the load has called, if any. Workload is then "call", and the
	// fields that describe the check are 0. Request is set if there is only one call. Refused is the
	// number of calls that the handlers refused. Those calls are included in Ops.
	Call    string `json:"call,omitempty"`
	Request string `json:"request,omitempty"`
	Refused int64  `json:"refused,omitempty"`
	// Calls has the figures of each call, in the order of Config.Calls.
	Calls           []CallResult `json:"calls,omitempty"`
	IdempotencyKeys bool         `json:"idempotency_keys,omitempty"`
	// DurationS is how long the load took, in seconds.
	DurationS float64 `json:"duration_s"`
	// WarmupS is how long the load ran before it was measured, in seconds.
	WarmupS     float64 `json:"warmup_s"`
	Concurrency int     `json:"concurrency"`
	// Pipeline is the number of operations that a worker sends together or, for the
	// counter-columns workload, the number of keys per call.
	Pipeline int `json:"pipeline"`
	// Clients is the number of separate clients, and Connections counts the connections of all of
	// them.
	Clients     int `json:"clients"`
	Connections int `json:"connections"`
	// Processes is always 1 and Died is always 0, because one process generates the load.
	Processes int `json:"processes"`
	Died      int `json:"processes_died"`
	// Keys is the number of keys that the load used.
	Keys int `json:"keys"`
	// Payload is the value size in bytes, or 0 if the workload has no values.
	Payload int `json:"payload"`
	// Ops counts the successful operations, Errors counts the operations that were refused and not
	// applied, and Unknown counts the operations with an unknown outcome.
	Ops       int64   `json:"ops"`
	Errors    int64   `json:"errors"`
	Unknown   int64   `json:"unknown"`
	OpsPerSec float64 `json:"ops_per_sec"`
	// LatencyUS covers the operations that the fields Ops, Unknown and Backlog count, in microseconds.
	LatencyUS Latency `json:"latency_us"`
	// Acked is the number of acknowledged adds, and Applied is the total change of the keys. For
	// the map-put workload, both fields count puts, and the last put of a key stands for all
	// earlier puts. Both fields include the warm-up.
	Acked   int64 `json:"acked"`
	Applied int64 `json:"applied"`
	Lost    int64 `json:"lost"`
	Doubled int64 `json:"doubled"`
	// CPUSeconds is the CPU time that the benchmark process used during the load, and RSSBytes is
	// that process's resident memory at the end. Both figures include the node if the target is
	// embedded.
	CPUSeconds float64 `json:"cpu_s"`
	RSSBytes   int64   `json:"rss_bytes"`
	// TargetCPUSeconds and TargetRSSBytes are the same figures for all of TargetNodes together. Both
	// fields are 0 if the node is embedded or does not report its resource usage.
	TargetCPUSeconds float64 `json:"target_cpu_s"`
	TargetRSSBytes   int64   `json:"target_rss_bytes"`
	// TargetNodes names the nodes whose usage is counted. UncountedNodes names those that have joined, left,
	// restarted or not answered.
	TargetNodes    []string `json:"target_nodes,omitempty"`
	UncountedNodes []string `json:"uncounted_nodes,omitempty"`

	Run    string `json:"run"`
	Prefix string `json:"prefix"`
	Dist   Dist   `json:"dist"`
	Seed   uint64 `json:"seed,string"`
	// Rate is the number of operations scheduled per second, or 0 for a closed loop. Backlog is
	// the number of operations that were scheduled but never sent.
	Rate    float64 `json:"rate"`
	Backlog int64   `json:"backlog"`
	// ErrorsByReason breaks down the operations that the fields Errors and Unknown count, by the
	// reason of their error.
	ErrorsByReason map[string]int64 `json:"errors_by_reason"`
	// Violations is the number of incorrect replies. Examples describes the first ten violations.
	Violations int64    `json:"violations"`
	Examples   []string `json:"violation_examples"`
	// Unread is the number of keys that could not be read back.
	Unread int `json:"unread"`
	// Interrupted is true if the caller ended the load early.
	Interrupted bool `json:"interrupted"`
	// Notes holds human-readable remarks about anything else that the run noticed.
	Notes []string `json:"notes"`
	// Exceeded describes how the run has failed Config.Limits, if it has.
	Exceeded []string `json:"exceeded,omitempty"`

	// Started is when the load began.
	Started time.Time `json:"started"`
	// Cores is set by a caller that repeats a run on several numbers of cores.
	Cores int `json:"cores,omitempty"`
	// Series has one point per second. A long run uses longer intervals, so that the series has at
	// most 600 points.
	Series []Point `json:"-"`
	// Histogram holds the latencies in nanoseconds.
	Histogram *hdrhistogram.Histogram `json:"-"`
}

// Latency holds latency percentiles in microseconds.
type Latency struct {
	P50  float64 `json:"p50"`
	P90  float64 `json:"p90"`
	P99  float64 `json:"p99"`
	P999 float64 `json:"p999"`
	Max  float64 `json:"max"`
}

// OK reports whether every acknowledged operation was applied exactly once, and every checked
// reply was correct.
func (r *Result) OK() bool {
	return r.Lost == 0 && r.Doubled == 0 && r.Violations == 0 && r.Unread == 0
}

// result summarizes the load. The caller adds the results of the check.
func (g *generator) result(started time.Time) *Result {
	c := g.cfg
	r := &Result{
		Target: c.TargetName, Workload: c.Workload, Store: c.Store,
		DurationS: g.elapsed.Seconds(), Concurrency: c.Concurrency, Pipeline: c.Pipeline, Keys: g.used(), Payload: c.Payload,
		WarmupS: c.Warmup.Seconds(), Clients: len(c.Clients), Connections: c.Connections, Processes: 1, ErrorsByReason: map[string]int64{},
		Run: c.Run, Prefix: c.Prefix, Dist: c.Dist, Seed: c.Seed, Rate: c.Rate, IdempotencyKeys: c.IdempotencyKeys,
		Examples:    []string{},
		Notes:       []string{},
		Interrupted: g.stopped.Load(),
		Started:     started.UTC(),
		Series:      g.series.summary(),
		Histogram:   g.series.latency,
	}
	longest := int64(0)
	for _, p := range r.Series {
		r.Ops += p.Ops
		r.Errors += p.Errors
		r.Unknown += p.Unknown
		longest = max(longest, p.Max)
	}
	for _, one := range g.recorders {
		for reason, n := range one.reasons {
			r.ErrorsByReason[reason] += n
		}
	}
	r.Backlog = g.backlog() * int64(c.Pipeline)
	r.OpsPerSec = r.perSecond(r.Ops)
	all := &window{max: longest, latency: r.Histogram}
	g.timeBacklog(all, 1)
	r.LatencyUS = all.latencies()
	if c.mix != nil {
		g.describeCalls(r)
	}
	g.noteBusyWorkers(r)
	r.Exceeded = c.Limits.exceeded(r)
	return r
}

func (r *Result) perSecond(n int64) float64 { return float64(n) / max(r.DurationS, 1e-9) }

func (r *Result) note(format string, args ...any) {
	r.Notes = append(r.Notes, fmt.Sprintf(format, args...))
}

// backlog returns the number of rounds that were scheduled but never sent.
func (g *generator) backlog() int64 {
	if g.schedule == nil || g.exhausted() {
		return 0
	}
	return g.schedule.backlog(g.elapsed)
}

// backlogSteps limits the number of different latencies with which a backlog is recorded.
const backlogSteps = 10_000

// timeBacklog records a share of the operations that were never sent, with the time that they had waited
// when the load ended. Otherwise, a stall at the end would delay only the few operations in flight.
func (g *generator) timeBacklog(w *window, share float64) {
	rounds := g.backlog()
	operations := func(rounds int64) int64 { return int64(float64(rounds) * float64(g.cfg.Pipeline) * share) }
	step := rounds/backlogSteps + 1
	for i := int64(0); i < rounds; i += step {
		due := g.schedule.due(g.schedule.next.Load() + i)
		w.time(int64(g.elapsed)-due, operations(min(i+step, rounds))-operations(i))
	}
}
