package actors

import (
	"context"

	"github.com/quern-io/quern/actors/internal/collection"
	"github.com/quern-io/quern/internal/kind"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
)

// offShard repeats the steps of a hold whose handler needed an entry that was not cached. It runs like any
// other kind.Rerun: off the shard, while its grain is busy, and with entries that are read from the store. It
// shares nothing with the shard's turns.
type offShard struct {
	*stepRun

	turn    Turn
	effects effects
	// lists is set if the grain can have index entries, even if its shard stores none yet. The shard may build
	// its indexes during the run, and that pass cannot find a grain that the run creates.
	lists bool
}

// newOffShard returns a run of the steps of k, which has just been created.
func (tx *transactions) newOffShard(g *grain, c *call, k *stepRun) *offShard {
	s := tx.shard
	o := &offShard{stepRun: k, lists: g.is(indexed)}
	o.effects.turn = &o.turn
	tx.checkSteps(g, c, k, &o.effects)
	if len(k.steps) > 0 && k.copyState(g, 0) {
		of := g.kind.kind
		k.target.kind = &kindGrains{kind: of, undo: of.New(), undoes: g.kind.undoes, sized: g.kind.sized}
		k.target.extra = nil
	}
	o.turn = s.turnArg.Detached()
	o.turn.Enter(g.key)
	o.turn.Info, o.turn.MayWait = c.info, false
	return o
}

// Error implements error.
func (o *offShard) Error() string { return "actors: a transaction has to wait for entries" }

// State implements kind.Rerun.
func (o *offShard) State() State { return o.target.state }

// Run implements kind.Slow.
func (o *offShard) Run(_ context.Context, run *kind.SlowRun) {
	fork, _ := run.Entries.(*collection.Tx)
	o.effects.useEntries(fork)
	for i := 0; i < len(o.steps); i++ { // a failure shortens the slice
		st := o.steps[i]
		o.introduce(&o.turn, i)
		o.effects.begin(o.target)
		changed, err := o.effects.run(o.target, st.Command, st.Reply, o.lists)
		o.ran(i, changed, err)
		o.checkGrowth(i, &o.effects)
	}
}

// finishOffShard completes the steps of a call whose run has ended. It returns them, and their effects if they have
// succeeded. The grain's inbox must be loaded.
func (tx *transactions) finishOffShard(g *grain, c *call) (k *stepRun, stored *storev1.Effects) {
	s := tx.shard
	o, _ := c.slow.handler.(*offShard)
	if c.slow.broken != nil {
		return &stepRun{stepIndexes: o.stepIndexes, err: s.waits.slowFailed(g, c)}, nil
	}
	if o.err == nil && len(o.turn.Sent) > 0 {
		if err := s.mail.refuseSend(g, &o.turn, c); err != nil {
			return &stepRun{stepIndexes: o.stepIndexes, err: err}, nil
		}
	}
	if !s.indexes.maintains(g) {
		o.effects.discardIndexEntries()
	}
	if tx.endSteps(g, o.stepRun, &o.effects) {
		stored, o.err = o.encode(&o.effects)
		o.effects.discard()
	}
	return o.stepRun, stored
}
