package grains_test

import (
	"errors"
	"strconv"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// command retries or drops the first message of a grain.
func (r *rig) command(method, key string) error {
	r.t.Helper()
	_, err := r.raw("Script", method, key, "", quernv1.Encoding_ENCODING_JSON, strconv.Quote(r.messages("Script", key)[0].ID))
	return err
}

func (r *rig) checkTroubles(when string, refused, failing uint64) {
	r.t.Helper()
	a := r.rt.Activity(r.t.Context())
	if a.GetRefusedGrains() != refused || a.GetFailingGrains() != failing || a.GetTroubledGrains() != refused+failing ||
		uint64(len(a.GetTroubles())) != refused+failing || a.GetUncountedShards() != 0 {
		r.t.Errorf("%s: %d refused, %d failing, %d troubled, %d listed, %d shards not counted; want %d refused and %d failing", when,
			a.GetRefusedGrains(), a.GetFailingGrains(), a.GetTroubledGrains(), len(a.GetTroubles()), a.GetUncountedShards(), refused, failing)
	}
}

// TestTroublesComeFromTheStore checks that the count of grains with refused or failing messages
// survives restarts, and falls only when the messages succeed or are dropped.
func TestTroublesComeFromTheStore(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var fixed atomic.Bool
		unless := func(err error) func(*grains.Turn) error {
			return func(*grains.Turn) error {
				if fixed.Load() {
					return nil
				}
				return err
			}
		}
		s := &stepper{steps: steps{
			"refuse": unless(failure.Refusal("NO")), "fail": unless(errBroken), "send refused": sends("refuse"), "send failing": sends("fail"),
			"set": func(t *grains.Turn) error { // more than one page of the survey
				for range 1200 {
					act.Send(t, t.Key(), "later", grains.After(24*time.Hour))
				}
				return nil
			},
		}}
		store := durableStore()
		r := newRig(t, store, s.kind())
		r.run("a", "set")
		for i := range 300 {
			r.run("refused "+strconv.Itoa(i), "send refused")
		}
		r.run("failing", "send failing")
		bubble.Pass(10 * time.Second)
		r.checkTroubles("at first", 300, 1)

		r.stop()
		const inboxesEnd = "n" // the upper bound of a scan of all inboxes
		store.OnScan(func(scan faultstore.Scan) error {
			if string(scan.To) == inboxesEnd {
				return errBroken
			}
			return scan.Do()
		})
		r = newRig(t, store, s.kind())
		if a := r.rt.Activity(t.Context()); a.GetUncountedShards() != 1 {
			t.Errorf("a shard that cannot be read looks well: %v", a)
		}
		store.OnScan(nil)
		bubble.Pass(2 * time.Second)
		r.checkTroubles("after a restart", 300, 1)

		store.OnCommit(faultstore.Refuse)
		if r.command(invoke.GrainDrop, "refused 0") == nil {
			t.Error("a drop succeeded without its commit")
		}
		store.OnCommit(nil)
		bubble.Pass(time.Second)
		r.checkTroubles("after a refused drop", 300, 1)

		r.stop()
		hold := make(chan struct{})
		store.OnScan(func(scan faultstore.Scan) error {
			err := scan.Do()
			if string(scan.To) == inboxesEnd {
				<-hold
			}
			return err
		})
		r = newRig(t, store, s.kind())
		synctest.Wait()
		// Drop the message after the survey has read the second page, which contains the message.
		hold <- struct{}{}
		synctest.Wait()
		err := r.command(invoke.GrainDrop, "refused 0")
		close(hold)
		r.checkTroubles("after a drop during the survey", 299, 1)

		fixed.Store(true)
		if err := errors.Join(err, r.command(invoke.GrainRetry, "refused 1"), r.command(invoke.GrainRetry, "failing")); err != nil {
			t.Fatal(err)
		}
		bubble.Pass(time.Second)
		r.checkTroubles("after retries", 298, 0)
	})
}

// TestHangingMessageIsTrouble checks that a message counts as failing if its handler never returns.
func TestHangingMessageIsTrouble(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		release := make(chan struct{})
		s := &stepper{steps: steps{"send": sends("hang"), "hang": func(*grains.Turn) error { <-release; return nil }}}
		r := newRig(t, newStore(), s.kind())
		r.run("k", "send")
		bubble.Pass(time.Minute)
		r.checkTroubles("after a minute", 0, 1)
		close(release)
		bubble.Pass(2 * time.Minute)
		r.checkTroubles("once it returns", 0, 0)
	})
}
