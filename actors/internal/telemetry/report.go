package telemetry

import (
	"fmt"
	"io"
	"math"
	"strconv"
	"time"

	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// This file reports the measurements of handlers, as metrics and as part of the node's activity. A
// series is omitted until it has had a run.

// WriteMetrics writes the metrics in the Prometheus text format. The metrics library has no histogram
// that accepts weighted samples. Declared names need no escaping.
func (ms *Methods) WriteMetrics(w io.Writer) {
	now := ms.snapshot(0)
	each := func(write func(of *Series, labels string)) {
		for i := range ms.series {
			if of := &ms.series[i]; now.runs(of) != [outcomes]uint64{} {
				write(of, fmt.Sprintf("kind=%q,method=%q", of.Kind, of.Method))
			}
		}
	}
	each(func(of *Series, labels string) {
		for outcome, n := range now.runs(of) {
			fmt.Fprintf(w, "quern_method_runs_total{%s,source=%q,outcome=%q} %d\n", labels, of.Source, outcomeNames[outcome], n)
		}
	})
	each(func(of *Series, labels string) {
		labels += fmt.Sprintf(`,source=%q,slow="%t"`, of.Source, of.Slow)
		now.times[of.index].handler.write(w, "quern_method_handler_seconds", labels)
	})
	each(func(of *Series, labels string) {
		if of.Source == SourceCall {
			now.times[of.index].reply.write(w, "quern_method_reply_seconds", labels)
		}
	})
	for _, k := range ms.kinds {
		if written, bytes := now.states(k); written > 0 {
			counts := make([]float64, sizeBuckets)
			for i := range counts {
				counts[i] = float64(now.counts[k.firstSize+i])
			}
			bound := func(i int) float64 { return math.Exp2(float64(smallestSizeBits + 2*i)) }
			writeHistogram(w, "quern_kind_state_bytes", fmt.Sprintf("kind=%q", k.name), counts, bound, float64(bytes))
		}
	}
}

func (d *durations) write(w io.Writer, name, labels string) {
	writeHistogram(w, name, labels, d.counts[:], func(i int) float64 { return math.Exp2(float64(i)) / 1e6 }, d.seconds)
}

// writeHistogram writes a histogram whose counts are not cumulative. The last bucket has no bound.
func writeHistogram(w io.Writer, name, labels string, counts []float64, bound func(bucket int) float64, sum float64) {
	total := 0.0
	for i, n := range counts {
		le := "+Inf"
		if i < len(counts)-1 {
			le = strconv.FormatFloat(bound(i), 'f', -1, 64)
		}
		total += n
		fmt.Fprintf(w, "%s_bucket{%s,le=%q} %.0f\n", name, labels, le, total)
	}
	fmt.Fprintf(w, "%s_sum{%s} %g\n%s_count{%s} %.0f\n", name, labels, sum, name, labels, total)
}

// states returns the number and the total size of a kind's states that have been written.
func (s *snapshot) states(k measuredKind) (written, bytes uint64) {
	if k.count == 0 {
		return 0, 0
	}
	for _, n := range s.counts[k.firstSize:][:sizeBuckets] {
		written += n
	}
	return written, s.counts[k.firstSize+sizeBuckets]
}

// Activity returns the recent figures of each series.
func (ms *Methods) Activity(at time.Duration) (all []*quernv1.MethodActivity) {
	ms.mu.Lock()
	then, lately := ms.recent.older, ms.current.older
	ms.mu.Unlock()
	now := ms.snapshot(at)
	seconds := max(1, (now.at - then.at).Seconds())
	for _, k := range ms.kinds {
		written, bytes := now.states(k)
		writtenThen, bytesThen := then.states(k)
		stateBytes := float64(bytes-bytesThen) / float64(max(1, written-writtenThen))
		for i := k.firstSeries; i < k.firstSeries+k.count; i++ {
			of := &ms.series[i]
			runs, before := now.runs(of), then.runs(of)
			if runs == [outcomes]uint64{} {
				continue
			}
			rate := func(outcome int) float64 { return float64(runs[outcome]-before[outcome]) / seconds }
			all = append(all, &quernv1.MethodActivity{
				Kind: of.Kind, Method: of.Method, Source: of.Source, Slow: of.Slow, StateBytes: stateBytes,
				CurrentRate: float64(now.total(of)-lately.total(of)) / max(1, (now.at-lately.at).Seconds()),
				Runs:        now.total(of), Refused: runs[OutcomeRefused], Failed: runs[OutcomeFailed],
				Rate: rate(OutcomeOK) + rate(OutcomeRefused) + rate(OutcomeFailed), RefusedRate: rate(OutcomeRefused), FailedRate: rate(OutcomeFailed),
				Handler: now.times[i].handler.since(&then.times[i].handler), Reply: now.times[i].reply.since(&then.times[i].reply),
			})
		}
	}
	return all
}

// since summarizes the durations that were added after an earlier copy of d was made. It returns nil
// if there are none.
func (d *durations) since(earlier *durations) *quernv1.Latency {
	var recent Histogram
	total := 0.0
	for i := range recent {
		recent[i] = d.counts[i] - earlier.counts[i]
		total += recent[i]
	}
	counts := recent.Counts()
	if len(counts) == 0 {
		return nil
	}
	return &quernv1.Latency{Median: Quantile(counts, 0.5), Slowest: Quantile(counts, 0.99), Mean: (d.seconds - earlier.seconds) / total, Counts: counts}
}
