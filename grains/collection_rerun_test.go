package grains_test

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
)

// command returns the command that runs f as a handler of a method.
func (k *keeper) command(method, key string, f func(t grains.AnyTurn) string) *quernv1.GrainCommand {
	task := k.task(func(_ *library, t grains.AnyTurn) (string, error) { return f(t), nil })
	return &quernv1.GrainCommand{Kind: "Library", Key: key, Method: method, Request: fmt.Append(nil, task)}
}

// TestNumberIsSettledWhileHandlerRuns lets a client give up on a call whose handler is off the
// shard. The handler's result must not become the result of a later write number. A slow handler's
// changes are still applied, because the handler may have had external effects.
func TestNumberIsSettledWhileHandlerRuns(t *testing.T) {
	t.Parallel()
	for _, row := range []struct {
		method  string
		settled uint64
		want    string
	}{{"Write", 1, "false"}, {"Slow", 1, "newtrue"}, {"Write", 2, "false"}, {"Slow", 2, "newtrue"}} {
		t.Run(fmt.Sprint(row.method, row.settled), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				k := newKeeper(t, actors.Config{})
				k.stock(1)
				k.restart()
				b, opened := &batched{rig: k.rig}, make(chan string, 1)
				b.rt.OpenSession(0, func(id string, _ uint64, _ error) { opened <- id })
				b.id = <-opened
				release := k.blockScans()
				go func() {
					_, _ = b.one(1, k.command(row.method, "main", func(t grains.AnyTurn) string { books.Put(t, "new", "new"); return "late" }))
				}()
				synctest.Wait()
				lend := k.command("Write", "other", func(t grains.AnyTurn) string { return fmt.Sprint(loans.Append(t, "")) })
				for n := uint64(2); n < 20; n++ {
					got, err := b.numbered(handles.Session{ID: b.id, Number: n, Settled: n - 1}, lend)
					if want := fmt.Sprintf(`"%d"`, n-1); got != want || err != nil {
						t.Fatalf("number %d got %s, %v; want %s", n, got, err, want)
					}
					if n-1 == row.settled {
						release()
						synctest.Wait()
					}
				}
				k.want(row.want, book("new"))
			})
		})
	}
}

func TestReadsThatRunAgainAreLimited(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		k := newKeeper(t, actors.Config{})
		k.stock(1)
		k.restart()
		release := k.blockScans()
		var (
			readers  sync.WaitGroup
			rejected atomic.Int32
		)
		for range 1024 + 5 {
			readers.Go(func() {
				if got, err := k.look(book(title(0))); errors.Is(err, failure.Overloaded) {
					rejected.Add(1)
				} else if got != "oldtrue" {
					t.Errorf("read %q, %v", got, err)
				}
			})
		}
		if synctest.Wait(); rejected.Load() != 5 {
			t.Errorf("%d reads were rejected, want 5", rejected.Load())
		}
		release()
		readers.Wait()
		k.want("1500", func(t grains.Reader) string { // this read also runs off the shard
			for range 1500 {
				books.Has(t, title(0))
			}
			return "1500"
		})
	})
}

// TestSnapshotsShareOneLimit replaces 4 MiB of entries while many reads use snapshots of them, and
// then while only a few do.
func TestSnapshotsShareOneLimit(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		k, big := newKeeper(t, actors.Config{EntryCacheBytes: 1}), strings.Repeat("x", 1_000_000)
		replace := func(t grains.AnyTurn) {
			for i := range 4 {
				books.Put(t, title(i), big)
			}
		}
		k.change(replace)
		for _, row := range []struct{ readers, least, most int32 }{{16, 8, 15}, {8, 0, 0}} {
			var (
				readers sync.WaitGroup
				failed  atomic.Int32
			)
			hold := make(chan struct{})
			for range row.readers {
				readers.Go(func() {
					_, err := k.look(func(t grains.Reader) string {
						for range 1500 { // enough to leave the shard
							books.Has(t, "")
						}
						<-hold
						return fmt.Sprint(books.Has(t, title(0)))
					})
					if err != nil {
						wantFailure(t, err, failure.Overloaded, "32 MiB")
						failed.Add(1)
					}
				})
			}
			synctest.Wait()
			k.change(replace)
			close(hold)
			if readers.Wait(); failed.Load() < row.least || failed.Load() > row.most {
				t.Errorf("%d of %d reads failed, want %d to %d", failed.Load(), row.readers, row.least, row.most)
			}
		}
	})
}

// TestDrainKeepsCommitsSmall lets handlers with large changes end while their shard is frozen and a
// commit is in flight. A store would refuse a commit that contained all of those changes.
func TestDrainKeepsCommitsSmall(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		k := &keeper{store: &shaky{Store: newStore()}, kept: []grains.Collection{loans}}
		engines, err := grains.Engines([]*grains.Kind{k.kind()})
		if err != nil {
			t.Fatal(err)
		}
		rt, err := actors.New(actors.Config{Store: k.store, Kinds: engines, Node: "n1", Leased: true, Clock: func() time.Duration { return 0 }})
		if err != nil {
			t.Fatal(err)
		}
		_, err = k.store.Raise(t.Context(), []storage.Raise{{Epoch: 1}})
		if err := errors.Join(err, rt.Start(t.Context())); err != nil {
			t.Fatal(err)
		}
		k.rig = &rig{t, rt}
		defer k.stop()
		rt.Serve(actors.Lease{Epoch: 1, Until: time.Hour})
		synctest.Wait()

		var calls sync.WaitGroup
		ended, committed, big := make(chan struct{}), make(chan struct{}), strings.Repeat("x", 1_000_000)
		for i := range 6 {
			calls.Go(func() {
				last, err := doSlow.Call(t.Context(), k, title(i), k.task(func(_ *library, t grains.AnyTurn) (string, error) {
					<-ended
					return fmt.Sprint(loans.Append(t, big), loans.Append(t, big), loans.Append(t, big)), nil
				}))
				if last != "1 2 3" || err != nil {
					t.Errorf("appended %q, %v; want the entries 1 to 3", last, err)
				}
			})
		}
		k.store.set(func() {
			k.store.verdict = func(b storage.Batch) (storage.Status, bool) {
				<-committed
				size := 0
				for _, r := range b.Records {
					size += len(r.Value)
				}
				if size > 8<<20 {
					t.Errorf("a commit has %d bytes, want at most 8 MiB", size)
				}
				return storage.Done, true
			}
		})
		calls.Go(func() { k.change(func(t grains.AnyTurn) { loans.Append(t, "") }) })
		synctest.Wait()
		calls.Go(func() {
			if err := rt.Drain(t.Context(), 0, 1); err != nil {
				t.Error(err)
			}
			rt.Resume(0, 1)
		})
		synctest.Wait()
		close(ended)
		synctest.Wait()
		close(committed)
		calls.Wait()
	})
}
