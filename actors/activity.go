package actors

import (
	"context"
	"time"

	"github.com/quern-io/quern/actors/internal/query"
	"github.com/quern-io/quern/actors/internal/telemetry"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// This file takes the samples of the node's load; see package telemetry.

// golden is 2^64 divided by the golden ratio. Its multiples are spread evenly (Knuth, The Art of Computer
// Programming, 6.4), so the samples do not depend on any pattern in the calls.
const golden = 0x9e3779b97f4a7c15

// measurements holds a runtime's measurements of its load.
type measurements struct {
	telemetry.Recorder

	kinds []kindInfo
}

// keyID identifies a grain.
type keyID struct{ kind, key string }

// sample is the measurement of one call. A sample is reused together with the pooled call that
// contains it.
type sample struct {
	random     uint64        // the number that was drawn last
	began      time.Duration // start time, since clockOrigin; 0 if the call is not timed
	represents float64       // the number of calls that this sample represents; 0 if the call is timed only for its method
}

// draw draws the call's pseudorandom number, and starts measuring the call if that number selects
// the call as a sample. It must stay small enough to be inlined.
func (s *sample) draw(a *telemetry.Recorder) {
	s.random += golden
	if a.Sampler.Selects(s.random) {
		s.begin(a)
	}
}

func (s *sample) begin(a *telemetry.Recorder) {
	s.began = time.Since(clockOrigin)
	s.represents = a.Sampler.Weight()
}

// measured records the sample of a call that has completed.
func (a *measurements) measured(c *call) {
	now := time.Since(clockOrigin)
	represents := c.represents
	took := now - c.began
	c.began = 0
	c.replied(took)
	if c.work != nil || represents == 0 {
		return
	}
	a.AddCall(now, &telemetry.Call{
		Represents: represents, Took: took, Kind: a.kinds[c.kindIndex].kind.Name(), Key: c.key,
		Steps: c.steps, Wrote: c.wrote, Parked: c.parking.call != nil,
	})
}

// measuredBatch records the sample of a batch in which the given number of commands have run. The
// method ran has already counted a key for the batch.
func (a *measurements) measuredBatch(s *sample, commands int) {
	took := time.Since(clockOrigin) - s.began
	s.began = 0
	a.AddBatch(s.represents, commands, took)
}

// ran attributes all operations that a sampled batch represents to the key of the grain g, which
// stands for all keys in the batch.
func (a *measurements) ran(g *grain, operations float64, write bool) {
	a.AddKey(time.Since(clockOrigin), g.kind.kind.Name(), g.key, operations, write)
}

// released records the end of a grain's hold, which began at the given time since clockOrigin.
func (a *measurements) released(g *grain, began time.Duration) {
	now := time.Since(clockOrigin)
	a.AddHold(now, g.kind.kind.Name(), g.key, now-began)
}

// measureQuery implements query.Scanner.Measure.
func (r *Runtime) measureQuery(c query.Cost) {
	of := telemetry.IndexSeries{Kind: r.catalog.CurrentName(c.Kind), Index: c.Index, Operation: c.Operation}
	r.indexCosts.Add(of, c.Took, c.Entries, c.Results)
}

// HoldLoad describes how much transactions have recently held the grains of a node.
type HoldLoad = telemetry.HoldLoad

// HoldLoad returns the averages of this node's recent holds.
func (r *Runtime) HoldLoad() HoldLoad {
	load := r.activity.HoldLoad(time.Since(clockOrigin))
	load.Most.Kind = r.catalog.CurrentName(load.Most.Kind)
	return load
}

func (r *Runtime) totals() (sum telemetry.Totals) {
	for _, s := range r.shards {
		c := &s.counts
		sum.Defects += c.panics.Load() + c.restarts.Load()
		sum.Kept += c.kept.Load()
		sum.Evicted += c.evicted.Load()
	}
	return sum
}

// CountFailure adds a failed call to the node's activity, unless the failure is the caller's fault. It is for the
// node that gives the error to the caller, because the call may have been tried several times, or have reached no shard.
func (r *Runtime) CountFailure(m *invoke.Method, reason failure.Reason) {
	if m != invoke.GrainPoll { // a poll is a part of a watch, which goes on
		r.activity.Fail(reason, m.Waits)
	}
}

// Quantile returns the q-quantile, in seconds, of a latency histogram of a quernv1.ActivityPoint.
// It returns 0 if the histogram is empty.
func Quantile(counts []uint64, q float64) float64 { return telemetry.Quantile(counts, q) }

// Activity returns the node's current activity. It leaves the node name and the findings in the
// result unset. If a shard does not respond before ctx ends, the calls that wait in that shard are
// omitted from the result. The returned points are shared and must not be modified.
func (r *Runtime) Activity(ctx context.Context) *quernv1.NodeActivity {
	out := &quernv1.NodeActivity{Waiting: uint64(max(0, r.parked.len()))}
	for _, s := range r.shards {
		out.Grains += uint64(max(0, s.counts.resident.Load()))
		out.Messages += uint64(max(0, s.counts.outgoing.Load()))
	}
	out.Methods = r.methods.Activity(time.Since(clockOrigin))
	out.Indexes = r.indexCosts.Activity(time.Since(clockOrigin))
	r.messageMonitor.Report(ctx, out)
	out.Queries = r.queries.Activity()
	out.Waits = r.waitsNow(ctx)
	r.activity.Report(time.Since(clockOrigin), out)
	return out
}
