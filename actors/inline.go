package actors

import (
	"time"

	"github.com/quern-io/quern/internal/op"
)

// Inline runs batches of commands on the caller's goroutine. An Inline is available only if replies
// do not wait for commits. It hands no work to other goroutines, and reuses a single call. An
// Inline is not safe for concurrent use.
type Inline struct {
	rt       *Runtime
	call     *call // nil before the first batch, and after a batch whose handler panicked
	messages methodCache
	// The field "passed" is the time since clockOrigin when the clock was last read. The field
	// "fresh" is the number of further batches that may reuse that reading.
	passed time.Duration
	fresh  int
	err    error // the error of a batch whose handler panicked
	// unchecked holds the lease terms under which batches have run since the last call of
	// [Inline.Proven].
	unchecked []*leaseTerm
}

// inlineFresh is the number of batches that share one reading of the clock.
const inlineFresh = 32

// Inline returns a new Inline. It returns nil if replies wait for commits, because each batch then
// needs its own call.
func (r *Runtime) Inline() *Inline {
	if r.gated {
		return nil
	}
	return &Inline{rt: r}
}

// Begin implements op.CommandRunner.
func (d *Inline) Begin() { d.fresh = 0 }

// readClock returns the time for the next batch.
func (d *Inline) readClock() time.Duration {
	if d.fresh--; d.fresh < 0 {
		d.passed, d.fresh = time.Since(clockOrigin), inlineFresh-1
	}
	return d.passed
}

// Proven implements op.CommandRunner. It reports whether all shards that have run batches since the
// last call of Proven still hold their leases. Proven reads the clock once for all those shards,
// because each reading takes a system call.
func (d *Inline) Proven() bool {
	if len(d.unchecked) == 0 {
		return true
	}
	now, proven := int64(d.rt.cfg.Clock()), true
	for i, t := range d.unchecked {
		if now >= t.until.Load() && !t.validToEnd.Load() && !d.rt.ignoreLeaseEnd {
			d.rt.noteLeaseExpired(t)
			proven = false
		}
		d.unchecked[i] = nil
	}
	d.unchecked = d.unchecked[:0]
	return proven
}

// Completed implements Completer. It is called only if a handler ended the batch's
// goroutine.
func (d *Inline) Completed(_ uint64, err error) { d.err = err }

// Run implements op.CommandRunner.
func (d *Inline) Run(b *op.Commands) (done bool, err error) {
	r := d.rt
	if b.Origin.Shard >= uint32(len(r.shards)) || r.stopping.Load() || runsHandlers(b) {
		return false, nil
	}
	s := r.shards[b.Origin.Shard]
	if !s.box.enter() {
		return false, nil
	}
	if d.call == nil {
		d.call = r.calls.get()
		d.call.done = d
	}
	d.err = nil
	d.run(s, d.call, b)
	return true, d.err
}

// run runs a batch on a shard that was idle.
func (d *Inline) run(s *shard, c *call, b *op.Commands) {
	finished := false
	defer func() {
		if !finished {
			d.call = nil // the call may already have been completed and recycled
			s.box.recover(recover())
		}
	}()
	c.draw(&s.rt.activity)
	s.clock.beginAt(d.readClock())
	s.current, c.commands = c, b
	if s.runsCommands(c) {
		if c.hashes = c.hashes[:0]; mayHaveKeys(b) {
			s.rt.hashCommands(c, &d.messages)
		}
		s.commandsTurn(c, &d.messages)
		if t := s.ownership.leaseTerm(); t != nil && (len(d.unchecked) == 0 || d.unchecked[len(d.unchecked)-1] != t) {
			d.unchecked = append(d.unchecked, t)
		}
		if s.needsFlush {
			s.endBatch()
		}
	}
	if c.began != 0 {
		s.rt.activity.measured(c)
	}
	s.current, c.commands, c.client, c.wrote, c.numbered = nil, nil, nil, false, false
	finished = true
	s.box.leave()
}

// enter makes the caller the runner of an idle shard, or returns false if the shard is busy. If
// enter returns true, the caller must call mailbox.leave.
func (m *mailbox) enter() bool {
	return m.head.Load() == nil && m.head.CompareAndSwap(nil, &m.busy)
}

// leave runs the calls that have arrived since mailbox.enter, and ends the caller's run.
func (m *mailbox) leave() {
	if m.ready.first != nil || !m.release() {
		m.drive(inlineCalls, nil)
	}
}
