package actors

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// A pass gives each stored grain of a kind a turn ([kind.Visit]), in which the grain's index entries are
// computed and, in a migration, its values are rewritten. A visit is an ordinary write, so it waits for a
// busy grain and at the gate.
//
// A pass proceeds in steps of one page of keys. A step starts only when the marker is durable, and so is
// every write that preceded the marker. Later writes maintain their own entries. The marker advances only
// after the visits of a step are durable.

const (
	// passKeys and passBytes limit the grains of one step.
	passKeys  = 512
	passBytes = 4 << 20
	// passSteps is the number of steps that a node runs at a time. A step gives up its slot after
	// passPatience, because it may be waiting for a slow handler.
	passSteps    = 2
	passPatience = time.Second
	// While the node serves calls, a slot rests passRest times as long as its last step took.
	passRest = 4
	// lastPassRetry is the longest pause before a visit that has failed is repeated.
	lastPassRetry = time.Minute
)

// passStep is one step of a pass.
type passStep struct {
	activation *activation
	marker     *marker
	pass       *storev1.Pass // the progress when the step began; never modified

	// The reader sets these fields. next is nil if the page is the last one.
	visits []*passVisit
	keys   int
	next   []byte
	err    error

	running atomic.Int32  // the visits that have not completed
	ended   chan struct{} // closed once they all have
}

// passVisit is the visit of one grain. It implements Completer.
type passVisit struct {
	step    *passStep
	key     string
	command kind.Visit
	reply   quernv1.GrainReply
	loaded  bool // the grain was not resident before
	err     error
}

// continuePass starts the next step of a marker's pass, if one is due.
func (ix *indexes) continuePass(m *marker) {
	s := ix.shard
	if m.GetPass() == nil || m.stepping || m.unstored || m.committing || s.ownership.stopping() {
		return
	}
	if wait := m.resumeAt - s.now(); wait > 0 {
		ix.retryAfter(time.Duration(wait) * time.Millisecond)
		return
	}
	m.stepping = true
	step := &passStep{activation: s.activation, marker: m, pass: m.GetPass(), ended: make(chan struct{})}
	s.rt.life.background.Go(func() { s.rt.runStep(s.rt.life.ctx, step) })
}

// runStep reads the page of a step, and holds a slot until the shard has visited its grains.
func (r *Runtime) runStep(ctx context.Context, step *passStep) {
	select {
	case r.passSlots <- struct{}{}:
		defer func() { <-r.passSlots }()
	case <-ctx.Done():
		return
	}
	s := step.activation.owner
	if s.published.Load() != step.activation {
		return
	}
	began, samples := time.Now(), r.activity.samples.Load()
	step.err = r.readStep(ctx, s.id, step)
	step.activation.post(step.start)
	timer := time.NewTimer(passPatience)
	defer timer.Stop()
	select {
	case <-step.ended:
	case <-timer.C:
		return
	case <-ctx.Done():
		return
	}
	if len(step.visits) > 0 && r.activity.samples.Load() != samples {
		timer.Reset(passRest * time.Since(began))
		select {
		case <-timer.C:
		case <-ctx.Done():
		}
	}
}

// repeatsFailure reports whether the pass has returned to a grain whose visit has failed.
func (step *passStep) repeatsFailure() bool {
	return step.pass.GetFailedKey() != "" && step.pass.GetFailedKey() == string(step.pass.GetNext())
}

// readStep finds the grains that a step must visit. It does not run in a turn.
func (r *Runtime) readStep(ctx context.Context, shard uint32, step *passStep) error {
	k, limit, size := step.marker.kind, passKeys, 0
	if step.repeatsFailure() {
		limit = 1
	}
	prefix := record.AppendStateKey(nil, k.Name(), "")
	from := slices.Concat(prefix, step.pass.GetNext())
	return r.scanRecords(ctx, shard, from, record.PrefixEnd(prefix), func(key, value []byte) bool {
		if step.keys == limit || size >= passBytes {
			step.next = slices.Clone(key[len(prefix):])
			return false
		}
		step.keys++
		size += len(value)
		var state, entries bool
		if step.pass.GetMigratesTo() != "" {
			state, entries = k.Outdated(record.WithoutEnvelope(value))
			if record.HasHold(value) { // its effects may be outdated
				state, entries = true, true
			}
		}
		if step.pass.GetReindexes() || state || entries {
			v := &passVisit{step: step, key: string(key[len(prefix):])}
			v.command.State, v.command.Entries = state, entries
			step.visits = append(step.visits, v)
		}
		return true
	})
}

// start queues the first turn of each visit.
func (step *passStep) start() {
	s := step.activation.owner
	if step.err != nil {
		s.logFailedRead("cannot read the keys of a kind, to index or migrate its grains; retrying", step.err)
		step.visits = nil
	}
	for _, v := range step.visits {
		v.loaded = s.residents.lookup(step.marker.kindIndex, v.key) == nil
	}
	step.queue(step.visits)
}

// queue queues a turn for each of the given visits. It ends the step if there are none.
func (step *passStep) queue(visits []*passVisit) {
	s := step.activation.owner
	if len(visits) > 0 && s.ownership.stopping() {
		step.err, visits = errStopping, nil
	}
	if len(visits) == 0 {
		s.indexes.endStep(step)
		return
	}
	step.running.Store(int32(len(visits)))
	for _, v := range visits {
		s.queueOperation(step.marker.kindIndex, &Operation{
			Key:     v.key,
			Method:  "a visit to a grain of " + step.marker.kind.Name(),
			Command: &v.command,
			Reply:   &v.reply,
		}, v)
	}
}

// Completed implements Completer.
func (v *passVisit) Completed(_ uint64, err error) {
	v.err = err
	if v.step.running.Add(-1) == 0 {
		v.step.activation.post(v.step.visited)
	}
}

// visited gives another turn to the grains that have more entries to rewrite.
func (step *passStep) visited() {
	var unfinished []*passVisit
	for _, v := range step.visits {
		if v.err == nil && len(v.reply.GetReply()) > 0 {
			v.command.State, v.command.Position = false, v.reply.GetReply()
			v.reply.Reply = nil
			unfinished = append(unfinished, v)
		}
	}
	step.queue(unfinished)
}

// endStep records the progress of a step. It evicts the grains that were loaded only for their visits.
func (ix *indexes) endStep(step *passStep) {
	s, m := ix.shard, step.marker
	defer close(step.ended)
	m.stepping = false
	var failed *passVisit
	for _, v := range step.visits {
		if g := s.residents.lookup(m.kindIndex, v.key); v.loaded && g != nil && g.evictable(s.now(), true) {
			s.residents.drop(g)
		}
		switch {
		case v.err == nil:
		case !blamesGrain(v.err):
			step.err = v.err
		case failed == nil:
			failed = v
		}
	}
	switch {
	case m.GetPass() != step.pass: // the pass has started again
	case step.err != nil:
		m.resumeAt = s.now() + indexRetry.Milliseconds()
	case step.repeatsFailure() && failed != nil && failed.key == step.pass.GetFailedKey():
		m.delay = min(max(2*m.delay, indexRetry), lastPassRetry)
		m.resumeAt = s.now() + m.delay.Milliseconds()
	default:
		ix.progress(m, step, failed)
	}
	ix.advance()
}

// progress moves a marker past the page of a step. failed is the first visit that has failed, or nil.
func (ix *indexes) progress(m *marker, step *passStep, failed *passVisit) {
	s, was := ix.shard, step.pass
	p := &storev1.Pass{Next: step.next, Visited: was.GetVisited() + uint64(step.keys), MigratesTo: was.GetMigratesTo(), Reindexes: was.GetReindexes()}
	switch {
	case was.GetFailedKey() != "" && !step.repeatsFailure():
		p.FailedKey, p.Failure = was.GetFailedKey(), was.GetFailure()
	case failed != nil:
		p.FailedKey, p.Failure = failed.key, shortReason(failureText(failed.err))
		s.rt.log.Error("cannot index or migrate a grain; retrying", slog.String("kind", m.kind.Name()), slog.String("key", failed.key), slog.Any("err", failed.err))
	}
	m.Pass = p
	m.unstored = true
	m.delay = 0
	switch {
	case step.next != nil:
	case p.GetFailedKey() != "":
		p.Next = []byte(p.GetFailedKey())
	default:
		m.Pass = nil
		for _, index := range m.GetIndexes() {
			if index.GetBuilt() == 0 {
				index.Built = s.numbers.next()
			}
		}
	}
}

// blamesGrain reports whether a visit has failed because of its grain, and not because of the node's load,
// its store or a move.
func blamesGrain(err error) bool {
	for _, reason := range []failure.Reason{failure.Internal, failure.HandlerFailed, failure.Limit, failure.StateTooNew} {
		if errors.Is(err, reason) {
			return true
		}
	}
	return false
}
