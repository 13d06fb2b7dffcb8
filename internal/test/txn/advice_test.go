package txn_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
)

func TestOperatorsSeeFrequentHolds(t *testing.T) {
	withHolds(t, func(t *testing.T, r *rig) {
		r.add(ann, 1000)
		for _, phase := range []struct {
			name          string
			commit, pause time.Duration
			reported      bool
		}{
			{"rare holds", 50 * time.Millisecond, time.Second, false},
			{"holds that wait for a stalled store", time.Second, 0, false},
			{"one hold after another", 50 * time.Millisecond, 0, true},
			{"rare holds again", 50 * time.Millisecond, 5 * time.Second, false},
		} {
			r.Store.OnCommit(func(c faultstore.Commit) []storage.Verdict {
				<-time.After(phase.commit)
				return c.Write(c.Batches...)
			})
			for began := time.Now(); time.Since(began) < 20*time.Second; bubble.Pass(phase.pause) {
				r.commit(r.transfer(ann, bob, 1))
			}
			activity, err := r.Activity(t.Context(), new(quernv1.MaintenanceServiceActivityRequest))
			reported := slices.ContainsFunc(activity.GetFindings(), func(f *quernv1.Finding) bool {
				return f.GetKind() == "Account" && f.GetKey() == bob && strings.Contains(f.GetWhat(), "of the time")
			})
			if err != nil || reported != phase.reported {
				t.Errorf("after %s, the findings are %v, %v", phase.name, activity.GetFindings(), err)
			}
		}
	})
}
