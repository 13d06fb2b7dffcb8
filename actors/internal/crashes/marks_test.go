package crashes_test

import (
	"testing"
	"testing/synctest"

	"github.com/quern-io/quern/actors/internal/crashes"
	"github.com/quern-io/quern/actors/internal/host/hosttest"
	"github.com/quern-io/quern/internal/kind"
)

// A shard that has never run a handler writes its record only after a run has asked the loaded ledger.
func TestNoMarkWaitsForARecordThatNobodyWrites(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r := &rig{Shard: hosttest.New(t), t: t, node: &crashes.Node{Enabled: true, Process: "first"}}
		r.Init(r, r.node)
		r.Start(r.Now())
		t.Cleanup(r.Reset)
		m := crashes.NewMark(crashes.Call{Command: new(kind.Visit)})
		if r.Arm(m) != crashes.Wait || !r.Arming(m.ID()) {
			t.Error("the mark does not wait for the load")
		}
		r.Run()
		if r.Arming(m.ID()) {
			t.Error("the mark waits although no commit will follow")
		}
		if r.Arm(m) != crashes.Wait || !r.Arming(m.ID()) {
			t.Error("the mark does not wait for the name of the process")
		}
		r.commit()
		if r.Arm(m) != crashes.Proceed {
			t.Error("the run may not proceed")
		}
	})
}
