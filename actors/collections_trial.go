package actors

import (
	"context"
	"errors"
	"time"

	"github.com/quern-io/quern/actors/internal/entries"
)

// While a write runs again after a miss, the other writes to its grain wait. If each of them then
// missed in its turn, a large table would complete only one write per read of the store. So a write
// that has to wait first gets a trial: a turn that is always undone, and only shows which key the write
// will miss. The running write fetches all of those keys before it ends.
//
// Trials affect only the cache. The calls keep their places, and a wrong guess costs only a miss.

// maxTrials limits the trials of one call. Each trial finds one key.
const maxTrials = 4

// errTrialFailed ends a trial whose handler has panicked. The panic is not reported, because the handler
// may depend on the writes that wait before it.
var errTrialFailed = errors.New("actors: the handler failed in a trial")

// trials records the trials of a call.
type trials struct {
	missed  *entries.Miss // the result of the latest trial
	count   uint8
	running bool
}

// missedKey reports whether the latest turn on the shard has missed a key that could be fetched.
func (cs *collections) missedKey() bool { return cs.own.Missed() != nil }

// try gives a trial to a call that is about to wait for its busy grain, if a trial may find a new key.
// The call must have the same method as the running write, because only that method is known to use a
// table. Other handlers are not required to tolerate a second run. A call that may need a crash mark gets no trial.
func (cs *collections) try(g *grain, c *call) {
	s, t := cs.shard, &c.trials
	if g.is(suspected) || c.info.IsResent() || (t.count > 0 && (t.count == maxTrials || t.missed == nil || !t.missed.Fetched())) {
		return
	}
	if method := g.extra.slow.fetchesFor; method == "" || method != c.runningMethod() {
		return
	}
	if c.guard != nil || (c.idempotencyKey != "" && !s.dedup.isNew(g, c.idempotencyKey)) {
		return // the call may get its result without its handler
	}
	before := g.size()
	t.count++
	t.running = true
	if _, err := s.runHandler(g, c, c.command, c.reply); err == nil {
		s.effects.undo(g)
	}
	t.running = false
	s.effects.apply(s, g, false, before)
	c.rewind(s.rt)
	t.missed = cs.own.Missed()
	if t.missed != nil {
		t.missed.Want()
	}
}

// fetch reads the keys that trials have found. It uses at most half of the call's remaining time, so that
// the call does not miss its deadline for the sake of others.
func (r *slowCall) fetch() {
	ctx, cancel := context.WithTimeout(&r.Context, (r.Until-time.Since(clockOrigin))/2)
	defer cancel()
	r.entries.Fetch(ctx)
}
