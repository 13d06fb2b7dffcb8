package actors

import "context"

// User-defined grains can be paused. Their messages, reminders and tasks then stay where they are,
// while calls continue. Each shard stores the pause in a record, so that the pause also applies to later
// owners. The record is loaded together with the outbox, and no message is sent or processed until
// that record has been loaded.

// PauseGrains delays the messages and reminders of all grains on this node's shards until
// [Runtime.ResumeGrains] is called. It waits until the pause is durable, and returns the numbers of
// the paused shards. A message whose handler is already running is still applied. No attempt of a
// task starts, and the results of running attempts wait.
func (r *Runtime) PauseGrains(ctx context.Context) (shards []uint32, err error) {
	return workOnShards(ctx, r.shards, pauseTurn{paused: true})
}

// ResumeGrains ends the pause that [Runtime.PauseGrains] began.
func (r *Runtime) ResumeGrains(ctx context.Context) (shards []uint32, err error) {
	r.mail.startsPaused.Store(false)
	return workOnShards(ctx, r.shards, pauseTurn{paused: false})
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

func (pauseTurn) needs() needs { return needsReserve }

func (t pauseTurn) turn(s *shard, _ *grain, c *call) {
	if s.mail.awaitOutbox(c) {
		return
	}
	pending, changed := s.outbox.SetPaused(t.paused)
	if changed && !t.paused {
		s.mail.resumedAt = s.now()
		s.timers.Again() // a pause that was never stored ends immediately
	}
	s.gate.answerSwitch(flagsOf(pending), c)
}

// suspended reports whether no message may be processed now. A message that is skipped is found
// later through the timer of its inbox.
func (ml *mail) suspended() bool {
	s := ml.shard
	if !s.outbox.Loaded() {
		ml.skippedTimer = true
		return true
	}
	return s.outbox.Paused() || (s.checksActive() && !s.admission.admitInboxes()) || s.timers.BackingOff()
}
