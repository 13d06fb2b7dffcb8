package grains_test

import (
	"context"
	"errors"
	"strconv"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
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

// flakyStore can reject commits, and can fail or block scans of all inboxes.
type flakyStore struct {
	gatedStore

	refuses, fails atomic.Bool
	hold           chan struct{} // if not nil, each scan blocks after reading until the scan receives from this channel
}

func (s *flakyStore) Commit(ctx context.Context, batches []storage.Batch) []storage.Verdict {
	if s.refuses.Load() {
		return []storage.Verdict{{Status: storage.Refused, Err: errBroken}}
	}
	return s.Store.Commit(ctx, batches)
}

func (s *flakyStore) Scan(ctx context.Context, shard uint32, from, to []byte, visit func(key, value []byte) bool) error {
	if string(to) == "n" && s.fails.Load() {
		return errBroken
	}
	err := s.Store.Scan(ctx, shard, from, to, visit)
	if string(to) == "n" && s.hold != nil {
		<-s.hold
	}
	return err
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
		store := &flakyStore{gatedStore: gatedStore{newStore()}}
		r := newRig(t, store, s.kind())
		r.run("a", "set")
		for i := range 300 {
			r.run("refused "+strconv.Itoa(i), "send refused")
		}
		r.run("failing", "send failing")
		pass(10 * time.Second)
		r.checkTroubles("at first", 300, 1)

		r.stop()
		store.fails.Store(true)
		r = newRig(t, store, s.kind())
		if a := r.rt.Activity(t.Context()); a.GetUncountedShards() != 1 {
			t.Errorf("a shard that cannot be read looks well: %v", a)
		}
		store.fails.Store(false)
		pass(2 * time.Second)
		r.checkTroubles("after a restart", 300, 1)

		store.refuses.Store(true)
		if r.command(handles.GrainDrop, "refused 0") == nil {
			t.Error("a drop succeeded without its commit")
		}
		store.refuses.Store(false)
		pass(time.Second)
		r.checkTroubles("after a refused drop", 300, 1)

		r.stop()
		store.hold = make(chan struct{})
		r = newRig(t, store, s.kind())
		synctest.Wait()
		// Drop the message after the survey has read the second page, which contains the message.
		store.hold <- struct{}{}
		synctest.Wait()
		err := r.command(handles.GrainDrop, "refused 0")
		close(store.hold)
		r.checkTroubles("after a drop during the survey", 299, 1)

		fixed.Store(true)
		if err := errors.Join(err, r.command(handles.GrainRetry, "refused 1"), r.command(handles.GrainRetry, "failing")); err != nil {
			t.Fatal(err)
		}
		pass(time.Second)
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
		pass(time.Minute)
		r.checkTroubles("after a minute", 0, 1)
		close(release)
		pass(2 * time.Minute)
		r.checkTroubles("once it returns", 0, 0)
	})
}
