package actors_test

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
)

// TestRollbackBeforeSlowHandlerStarts rolls a grain back while its slow handler has passed the gate
// but still waits for the store to confirm the epoch. The call must start again.
func TestRollbackBeforeSlowHandlerStarts(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		store := faultstore.Witness{Store: faultstore.Durable(1)}
		slow := grains.OnWrite(takeNew, func(b *inbox, _ *grains.SlowTurn, n int) (struct{}, error) { return b.take(nil, n) })
		r := newLeased(t, store, withInboxes(t, slow), func(c *actors.Config) { c.Witness = store })
		r.serve(t, "bob", 1, time.Hour)
		synctest.Wait()
		confirmed := make(chan struct{})
		store.OnConfirm(func(c faultstore.Confirm) []storage.Verdict {
			<-confirmed
			return c.Do()
		})
		r.Confirm(0, 1)

		var call sync.WaitGroup
		call.Go(func() {
			if _, err := takeNew.Call(t.Context(), r, "bob", 7); err != nil {
				t.Errorf("the slow call failed: %v", err)
			}
		})
		synctest.Wait()

		// A message makes the busy grain dirty.
		store.OnCommit(faultstore.Refuse)
		if _, err := sendNumbers.Call(t.Context(), r, "ann", numbers{To: "bob"}); !errors.Is(err, failure.Overloaded) {
			t.Errorf("the refused commit gave %v", err)
		}
		store.OnCommit(nil)
		close(confirmed)
		call.Wait()
		if got, err := gotNumbers.Call(t.Context(), r, "bob", struct{}{}); err != nil || len(got) != 1 || got[0] != 7 {
			t.Errorf("got %v, %v; want [7]", got, err)
		}
	})
}

// TestCanceledCallsLeaveABusyGrain checks that calls whose callers have gone do not use up the node's
// limit of waiting calls for as long as a slow handler runs.
func TestCanceledCallsLeaveABusyGrain(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		proceed := make(chan struct{})
		slow := grains.OnWrite(takeNew, func(b *inbox, _ *grains.SlowTurn, n int) (struct{}, error) {
			<-proceed
			return b.take(nil, n)
		})
		r := newLeased(t, faultstore.Durable(1), withInboxes(t, slow), func(c *actors.Config) { c.ParkLimit = 1 })
		r.serve(t, "bob", 1, time.Hour)
		var calls sync.WaitGroup
		write := func(ctx context.Context, n int, want error) {
			calls.Go(func() {
				if _, err := takeNew.Call(ctx, r, "bob", n); !errors.Is(err, want) {
					t.Errorf("write %d: got %v, want %v", n, err, want)
				}
			})
			synctest.Wait()
		}

		write(t.Context(), 1, nil)
		ctx, cancel := context.WithCancel(t.Context())
		write(ctx, 2, failure.Canceled)
		cancel()
		time.Sleep(time.Second) // several sweeps
		write(t.Context(), 3, nil)
		close(proceed)
		calls.Wait()
		if got, err := gotNumbers.Call(t.Context(), r, "bob", struct{}{}); err != nil || !slices.Equal(got, []int{1, 3}) {
			t.Errorf("got %v, %v; want [1 3]", got, err)
		}
	})
}

// TestSlowIsTheResultOfItsNumber checks that no copy of a call gets SLOW before that result is durable, and that the
// number then never runs. A later release of the program may have a handler that is not slow.
func TestSlowIsTheResultOfItsNumber(t *testing.T) {
	t.Parallel()
	for _, inBatch := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			store := faultstore.Durable(1)
			slow := grains.OnWrite(takeNew, func(b *inbox, _ *grains.SlowTurn, n int) (struct{}, error) { return b.take(nil, n) })
			r := newRig(t, store, withInboxes(t, slow))
			b, id := &batcher{rig: r}, r.mustOpen(t, "bob")
			request := func(method string) *quernv1.GrainCommand {
				return &quernv1.GrainCommand{Kind: "Inbox", Key: "bob", Method: method, Request: []byte("7")}
			}
			alone := func(number uint64, method string) error {
				_, err := r.Runtime.Invoke(t.Context(), 0, &actors.Operation{
					Kind: "Inbox", Key: "bob", Short: true, Session: invoke.Session{ID: id, Number: number}, Memo: &b.session(id).Memo,
					Command: request(method), Reply: new(quernv1.GrainReply),
				})
				return err
			}
			if err := alone(1, "Old"); err != nil { // a batch needs a resident grain and a known session
				t.Fatal(err)
			}

			commit := make(chan struct{})
			store.OnCommit(func(c faultstore.Commit) []storage.Verdict {
				<-commit
				return c.Do()
			})
			results := make(chan error, 2)
			go func() {
				if !inBatch {
					results <- alone(2, "New")
					return
				}
				all := []*command{{method: invoke.GrainWrite, key: "bob", request: request("New"), reply: new(quernv1.GrainReply)}}
				results <- cmp.Or(b.together(b.batch(invoke.Session{ID: id, Number: 2}, all), all), all[0].err)
			}()
			synctest.Wait()
			go func() { results <- alone(2, "Old") }()
			synctest.Wait()
			if n := len(results); n > 0 {
				t.Errorf("batch %v: %d copies were answered before the commit", inBatch, n)
			}
			close(commit)
			for range 2 {
				if err := <-results; !errors.Is(err, failure.Slow) {
					t.Errorf("batch %v: a copy has got %v, want SLOW", inBatch, err)
				}
			}

			r.Crash(0)
			if err := alone(2, "Old"); !errors.Is(err, failure.Slow) {
				t.Errorf("batch %v: the copy after the crash has got %v, want SLOW", inBatch, err)
			}
			if got, err := gotNumbers.Call(t.Context(), r, "bob", struct{}{}); err != nil || len(got) != 1 {
				t.Errorf("batch %v: got %v, %v; want only the first write", inBatch, got, err)
			}
		})
	}
}
