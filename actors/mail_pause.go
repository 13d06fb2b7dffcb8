package actors

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"

	"github.com/quern-io/quern/actors/internal/commit"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/failure"
)

// User-defined grains can be paused. Their messages, reminders and tasks then stay where they are,
// while calls continue. Each shard stores the pause in a record, so that the pause also applies to later
// owners. The record is loaded together with the outbox, and no message is sent or processed until
// that record has been loaded.

// grainPause is the pause state of one shard.
type grainPause struct {
	// since is the time at which the grains were paused, by the shard's clock, or 0 if
	// they are not paused. The field "committing" is the pause time that the commit in flight
	// writes, and the field "stored" is the pause time that is in the store.
	since, committing, stored int64
	flags                     grainFlags // whether it is dirty or committing, as for a grain
	// imposed is the start time of a pause that Config.Paused has caused and that is not stored
	// yet. Such a pause stays in effect even if its commit is refused, and is then written by the
	// next commit.
	imposed int64
}

// PauseGrains delays the messages and reminders of all grains on this node's shards until
// [Runtime.ResumeGrains] is called. It waits until the pause is durable, and returns the numbers of
// the paused shards. A message whose handler is already running is still applied. No attempt of a
// task starts, and the results of running attempts wait.
func (r *Runtime) PauseGrains(ctx context.Context) (shards []uint32, err error) {
	return r.setPause(ctx, true)
}

// ResumeGrains ends the pause that [Runtime.PauseGrains] began.
func (r *Runtime) ResumeGrains(ctx context.Context) (shards []uint32, err error) {
	r.mail.startsPaused.Store(false)
	return r.setPause(ctx, false)
}

func (r *Runtime) setPause(ctx context.Context, paused bool) (shards []uint32, err error) {
	w := NewWaiter(len(r.shards))
	for i, s := range r.shards {
		s.submitWork(0, "", pauseTurn{paused: paused}, w.For(i))
	}
	w.Wait(ctx)
	for i, s := range r.shards {
		switch _, e := w.Answer(i); {
		case e == nil:
			shards = append(shards, s.id)
		case !errors.Is(e, failure.NotOwner) && !errors.Is(e, failure.Moving):
			err = e
		}
	}
	return shards, err
}

// PausedShards returns the number of this node's shards whose grains are paused.
func (r *Runtime) PausedShards() (n int) {
	for _, s := range r.shards {
		n += int(s.counts.paused.Load())
	}
	return n
}

// pauseTurn is the work that pauses or resumes the shard's grains.
type pauseTurn struct{ paused bool }

func (pauseTurn) needs() needs { return 0 }

func (t pauseTurn) turn(s *shard, _ *grain, c *call) {
	o := &s.outbox
	if o.awaitLoad(c) {
		return
	}
	p := &o.pause
	c.epoch, c.wrote = s.ownership.epoch(), true
	if t.paused != (p.since != 0) || p.imposed != 0 {
		if t.paused {
			p.since = s.now()
		} else {
			p.since, p.imposed = 0, 0
			s.timers.again() // a pause that was never stored ends immediately
		}
		p.flags |= dirty
	}
	s.gate.answer(nil, p.flags, c, nil)
}

// imposePause pauses the grains of a shard that was just activated, if Config.Paused is set.
func (o *outbox) imposePause() {
	s := o.shard
	if p := &o.pause; p.since == 0 && s.rt.mail.startsPaused.Load() {
		p.since = s.now()
		p.imposed = s.now()
		p.flags = dirty
	}
}

// waits reports whether messages must wait, because the outbox is not loaded or the grains are
// paused.
func (o *outbox) waits() bool { return !o.read || o.paused() }

// suspended reports whether no message may be processed now. A message that is skipped is found
// later through the timer of its inbox.
func (ml *mail) suspended() bool {
	s := ml.shard
	o := &s.outbox
	o.skippedTimer = o.skippedTimer || !o.read
	return o.waits() || s.timers.backingOff()
}

// paused reports whether the grains are paused. The result is true from the turn that pauses the
// grains until their resumption is durable.
func (o *outbox) paused() bool { return o.pause.since != 0 || o.pause.stored != 0 }

func (p *grainPause) encode(f *commit.Buffer) {
	if p.flags&dirty == 0 && p.imposed == 0 {
		return
	}
	start := len(f.Arena)
	f.Arena = append(f.Arena, record.TablePause)
	middle := len(f.Arena)
	if p.since != 0 {
		f.Arena = binary.BigEndian.AppendUint64(f.Arena, uint64(p.since))
	}
	f.Add(start, middle, p.since == 0)
	p.committing, p.flags = p.since, committing
}

// committed is called when a commit is durable. It reports whether that commit resumed the grains.
func (p *grainPause) committed() (resumed bool) {
	if p.flags&committing == 0 {
		return false
	}
	resumed = p.stored != 0 && p.committing == 0
	p.stored, p.imposed = p.committing, 0
	p.flags &^= committing
	return resumed
}

func (p *grainPause) rollback() { p.since, p.flags = cmp.Or(p.stored, p.imposed), 0 }
