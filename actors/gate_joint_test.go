package actors_test

import (
	"slices"
	"testing"

	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/storage"
)

// failJoint refuses the next commit as if another shard of its joint had failed.
func failJoint(store *faultstore.Store) {
	store.OnCommit(func(c faultstore.Commit) []storage.Verdict {
		store.OnCommit(nil)
		verdicts := make([]storage.Verdict, len(c.Batches))
		storage.RefuseJoint(verdicts)
		return verdicts
	})
}

func TestASessionOpensAfterItsJointHasFailed(t *testing.T) {
	t.Parallel()
	store := faultstore.Durable(4)
	b := &batcher{rig: newRig(t, store)}
	b.mustOpen(t, "{x}")
	failJoint(store)
	in := handles.Session{ID: b.mustOpen(t, "{x}"), Number: 1}
	if err := b.run(in, commandAdd("{x}a", 5)); err != nil {
		t.Error(err)
	}
}

// TestCommandsRunAgainAfterTheirJointHasFailed checks that the writes of a batch succeed, and are applied once.
func TestCommandsRunAgainAfterTheirJointHasFailed(t *testing.T) {
	t.Parallel()
	store := faultstore.Durable(4)
	b := &batcher{rig: newRig(t, store)}
	in := handles.Session{ID: b.mustOpen(t, "{x}"), Number: 1}
	if err := b.run(in, commandAdd("{x}a", 5), commandAdd("{x}b", 7)); err != nil {
		t.Fatal(err)
	}
	failJoint(store)
	in.Number = 3
	all := []*command{commandAdd("{x}a", 1), commandAdd("{x}b", 1)}
	err := b.run(in, all...)
	if got := valuesOf(all); err != nil || !slices.Equal(got, []int64{6, 8}) {
		t.Errorf("got %v, %v, %v; want [6 8]", got, err, all[0].err)
	}
}
