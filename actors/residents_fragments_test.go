package actors_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
)

// crowd gives the lock "l" a holder and n waiters, and returns the waiters once they are durable.
func (r *rig) crowd(t *testing.T, n int) (waiters []string) {
	t.Helper()
	r.hold(t, "l", "holder", time.Minute)
	for i := range n {
		waiters = append(waiters, fmt.Sprintf("%026d", i))
		r.submitWait("l", waiters[i], handles.Session{}, "")
		if i%50 == 0 {
			r.queue(t, "l")
		}
	}
	r.queue(t, "l")
	return waiters
}

func (r *rig) leave(t *testing.T, owner string) {
	t.Helper()
	if err := r.lock("l").ReleaseOwner(t.Context(), owner); err != nil {
		t.Error(err)
	}
}

func countFragments(t *testing.T, store storage.Store) (n int) {
	t.Helper()
	err := store.Scan(t.Context(), 0, []byte{record.TableFragment}, []byte{record.TableFragment + 1}, func(_, _ []byte) bool {
		n++
		return true
	})
	if err != nil {
		t.Fatal(err)
	}
	return n
}

func wantQueue(t *testing.T, state []byte, want []string) {
	t.Helper()
	var l storev1.LockState
	err := proto.Unmarshal(state, &l)
	same := func(w *storev1.LockWaiterState, owner string) bool { return w.GetOwner() == owner }
	if err != nil || len(l.GetHolders()) != 1 || !slices.EqualFunc(l.GetQueue(), want, same) {
		t.Errorf("%d holders and %d waiters, %v; want 1 and %d in order", len(l.GetHolders()), len(l.GetQueue()), err, len(want))
	}
}

func TestHandoffCostsTheSameInACrowd(t *testing.T) {
	t.Parallel()
	cost := func(waiters int) int64 {
		var written atomic.Int64
		synctest.Test(t, func(t *testing.T) {
			store := faultstore.Durable(1)
			r := newRig(t, store, withLock)
			r.crowd(t, waiters)
			store.OnCommit(func(c faultstore.Commit) []storage.Verdict {
				for _, one := range c.Batches[0].Records {
					written.Add(int64(len(one.Key) + len(one.Value)))
				}
				return c.Do()
			})
			r.leave(t, "holder")
			store.OnCommit(nil)
		})
		return written.Load()
	}
	if few, many := cost(50), cost(2000); many > 2*few {
		t.Errorf("a handoff writes %d bytes with 2,000 waiters, but %d with 50", many, few)
	}
}

// TestCrowdSurvivesItsOwner checks the queue after each way of losing a shard. If the next owner may run an earlier
// release, the state's own record must have the whole queue.
func TestCrowdSurvivesItsOwner(t *testing.T) {
	t.Parallel()
	drain := func(r leased) error { return r.Drain(context.Background(), 0, 1) }
	for name, tt := range map[string]struct {
		end          func(leased) error
		mixed, whole bool
	}{
		"takeover":                {end: func(leased) error { return nil }},
		"move":                    {end: drain},
		"move in a mixed cluster": {end: drain, mixed: true, whole: true},
		"stop":                    {end: func(r leased) error { return r.Stop(context.Background()) }, whole: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				var mixed atomic.Bool
				store := faultstore.Durable(1)
				r := newLeased(t, store, func(c *actors.Config) {
					c.LacksFeature = func(string) bool { return mixed.Load() }
					c.UseFeature = func(name string) error {
						t.Errorf("waiters have recorded the feature %s", name)
						return nil
					}
				})
				r.serve(t, "l", 1, time.Hour)
				waiters := r.crowd(t, 200)
				r.leave(t, waiters[100])
				waiters = slices.Delete(waiters, 100, 101)
				mixed.Store(tt.mixed)
				if err := tt.end(r); err != nil {
					t.Fatal(err)
				}
				if n := countFragments(t, store); (n == 0) != tt.whole {
					t.Errorf("%d fragments", n)
				}
				next := newLeased(t, store)
				next.serve(t, "l", 2, time.Hour)
				if got := next.queue(t, "l"); !slices.Equal(got, waiters) {
					t.Errorf("the queue is %v", got)
				}
				time.Sleep(6 * time.Second) // no waiter returns
				if left, n := len(next.queue(t, "l")), countFragments(t, store); left+n > 0 {
					t.Errorf("%d waiters and %d fragments are left", left, n)
				}
			})
		})
	}
}

func TestManyHoldersNeedTheFeature(t *testing.T) {
	t.Parallel()
	var recorded atomic.Bool
	store := faultstore.Durable(1)
	r := newRig(t, store, withLock, func(c *actors.Config) {
		c.UseFeature = func(string) error {
			if !recorded.Load() {
				return failure.New(failure.Moving, "not yet")
			}
			return nil
		}
	})
	for i := range 140 {
		recorded.Store(i >= 135)
		_, err := r.lock("l").Grant(t.Context(), handles.LockOptions{Owner: fmt.Sprint(i), TTL: time.Hour, Shared: true})
		if n := countFragments(t, store); err != nil || (n > 0) != recorded.Load() {
			t.Fatalf("holder %d: %d fragments, %v", i, n, err)
		}
	}

	before := r.durableLock(t, "l")
	store.OnCommit(func(faultstore.Commit) []storage.Verdict {
		return []storage.Verdict{{Status: storage.Refused, Err: errors.New("refused")}}
	})
	err := r.lock("l").ReleaseOwner(t.Context(), "70")
	store.OnCommit(nil)
	if after := r.durableLock(t, "l"); err == nil || !slices.Equal(after.Holders, before.Holders) {
		t.Errorf("%d holders after a refused release: %v", after.Holds, err)
	}
}

// TestScansSeeTheWholeCrowd uses a store without snapshots.
func TestScansSeeTheWholeCrowd(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		store := faultstore.Durable(1)
		store.OfferSnapshots(false)
		r := newRig(t, store, withLock)
		waiters := r.crowd(t, 200)
		export := func() *quernv1.KeyRecord {
			out, err := r.ExportKeys(t.Context(), &quernv1.TransferServiceExportRequest{Kind: "lock", Limit: 10})
			if err != nil || len(out.GetKeys()) != 1 {
				t.Fatalf("%v, %v", out, err)
			}
			return out.GetKeys()[0]
		}
		earlier := export()
		wantQueue(t, earlier.GetState(), waiters)

		// A stored result makes the export read the key by itself.
		r.submitWait("l", "holder", handles.Session{}, "once")
		r.submitWait("l", "late", handles.Session{}, "")
		synctest.Wait()
		waiters = r.queue(t, "l")
		wantQueue(t, export().GetState(), waiters)
		compared, err := r.CompareKeys(t.Context(), &quernv1.TransferServiceCompareRequest{Kind: "lock", Epoch: 1, Keys: []*quernv1.KeyRecord{earlier}})
		if err != nil || compared.GetOutcomes()[0] != quernv1.KeyOutcome_KEY_OUTCOME_KEPT {
			t.Errorf("a comparison has missed the new waiter: %v, %v", compared, err)
		}

		var torn atomic.Bool
		store.OnRead(func(read faultstore.Read) error {
			if len(read.Keys) < 3 || read.Keys[1][0] != record.TableFragment || torn.Swap(true) {
				return read.Do()
			}
			err := store.Inner().Read(read.Context, 0, read.Keys[:2], read.Found)
			r.leave(t, "holder")
			return errors.Join(err, store.Inner().Read(read.Context, 0, read.Keys[2:], func(i int, value []byte) { read.Found(i+2, value) }))
		})
		var listed quernv1.LockServiceGetResponse
		get := func(string) (_, _ proto.Message) { return &quernv1.LockServiceGetRequest{}, &listed }
		_, err = r.ListKeys(t.Context(), &actors.KeyQuery{Kind: "lock", Most: 10, Get: get}, func(string, proto.Message) {})
		if err != nil || int(listed.GetWaiters()) != len(waiters)-1 {
			t.Errorf("a list during a handoff shows %d waiters, want %d: %v", listed.GetWaiters(), len(waiters)-1, err)
		}
	})
}
