package grains_test

import (
	"context"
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
	"github.com/quern-io/quern/internal/hidden"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/internal/test/rig/reach"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
)

// command returns a command that runs f as the handler of the given method.
func (k *keeper) command(method, key string, f func(t grains.AnyTurn) string) *quernv1.GrainCommand {
	task := k.task(func(_ *library, t grains.AnyTurn) (string, error) { return f(t), nil })
	return &quernv1.GrainCommand{Kind: "Library", Key: key, Method: method, Request: fmt.Append(nil, task)}
}

// TestNumberIsSettledWhileHandlerRuns lets a client give up on a call whose handler is running off
// the shard. A later write in the same session must not get that handler's result. A slow
// handler's changes are still applied, because the handler may have had external effects.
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
				b.session.ID = <-opened
				release := k.blockScans()
				go func() {
					_, _ = b.one(1, k.command(row.method, "main", func(t grains.AnyTurn) string { books.Put(t, "new", "new"); return "late" }))
				}()
				synctest.Wait()
				lend := k.command("Write", "other", func(t grains.AnyTurn) string { return fmt.Sprint(loans.Append(t, "")) })
				for n := uint64(2); n < 20; n++ {
					got, err := b.numbered(invoke.Session{ID: b.session.ID, Number: n, Settled: n - 1}, lend)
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
		synctest.Wait()
		if rejected.Load() != 5 {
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

// TestSnapshotsShareOneLimit replaces 4 MiB of entries twice: first while many reads have
// snapshots of those entries, and then while only a few do.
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
						for range 1500 { // enough reads to move the handler off the shard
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
			readers.Wait()
			if failed.Load() < row.least || failed.Load() > row.most {
				t.Errorf("%d of %d reads failed, want %d to %d", failed.Load(), row.readers, row.least, row.most)
			}
		}
	})
}

// newLeasedKeeper returns a keeper whose shard has a lease at epoch 1, so that the shard can be
// drained. It must be called in a synctest bubble.
func newLeasedKeeper(t *testing.T) *keeper {
	t.Helper()
	k := &keeper{kept: []grains.Collection{loans}}
	k.useEmptyStore()
	engines, err := hidden.Of[grains.Kind]().Engines([]*grains.Kind{k.kind()})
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
	t.Cleanup(k.stop)
	rt.Serve(actors.Lease{Epoch: 1, Until: time.Hour})
	synctest.Wait()
	return k
}

// TestDrainKeepsCommitsSmall lets handlers with large changes end while their shard is frozen and a
// commit is in flight. A store would refuse a commit that contained all of those changes.
func TestDrainKeepsCommitsSmall(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		k := newLeasedKeeper(t)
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
		k.store.OnBatch(func(b storage.Batch) (storage.Status, bool) {
			<-committed
			size := 0
			for _, r := range b.Records {
				size += len(r.Value)
			}
			if size > 8<<20 {
				t.Errorf("a commit has %d bytes, want at most 8 MiB", size)
			}
			return storage.Done, true
		})
		calls.Go(func() { k.change(func(t grains.AnyTurn) { loans.Append(t, "") }) })
		synctest.Wait()
		calls.Go(func() {
			if err := k.rt.Drain(t.Context(), 0, 1); err != nil {
				t.Error(err)
			}
			k.rt.Resume(0, 1)
		})
		synctest.Wait()
		close(ended)
		synctest.Wait()
		close(committed)
		calls.Wait()
	})
}

// wantDrained checks that a drain ends, and then lets the shard resume.
func (k *keeper) wantDrained() {
	k.t.Helper()
	ctx, cancel := context.WithTimeout(k.t.Context(), 5*time.Second)
	defer cancel()
	if err := k.rt.Drain(ctx, 0, 1); err != nil {
		k.t.Errorf("the drain failed: %v", err)
	}
	k.rt.Resume(0, 1)
}

// TestDrainAppliesStalledResult begins a drain while the result of a slow handler is waiting for
// room in the next commit.
func TestDrainAppliesStalledResult(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		k := newLeasedKeeper(t)
		var calls sync.WaitGroup
		start := func(f func()) { calls.Go(f); bubble.Pass(10 * time.Millisecond) }
		write := func(m grains.WriteMethod[int, string], key string, f func(t grains.AnyTurn)) {
			start(func() {
				if _, err := m.Call(t.Context(), k, key, k.task(func(_ *library, t grains.AnyTurn) (string, error) { f(t); return "", nil })); err != nil {
					t.Errorf("the write to %s failed: %v", key, err)
				}
			})
		}
		ended, committed, big := make(chan struct{}), make(chan struct{}), strings.Repeat("x", 1_000_000)
		var slowRuns, writes atomic.Int32
		write(doSlow, "main", func(t grains.AnyTurn) {
			<-ended
			loans.Append(t, "")
			slowRuns.Add(1)
		})
		k.store.OnBatch(func(storage.Batch) (storage.Status, bool) { <-committed; return storage.Done, true })
		for i := range 4 { // The first write is in flight, the next two fill a commit, and the last one stalls.
			write(doWrite, title(i), func(t grains.AnyTurn) {
				for range 3 {
					loans.Append(t, big)
				}
				writes.Add(1)
			})
		}
		start(func() { close(ended) })
		if slowRuns.Load() != 1 || writes.Load() != 3 {
			t.Errorf("the result has not stalled: %d slow handlers and %d writes have run, want 1 and 3", slowRuns.Load(), writes.Load())
		}
		start(k.wantDrained)
		close(committed)
		calls.Wait()
		if n := slowRuns.Load(); n != 1 {
			t.Errorf("the slow handler has run %d times, so its first result was not applied", n)
		}
		k.want("1", func(t grains.Reader) string { return fmt.Sprint(loans.Len(t)) })
	})
}

// TestDrainLoadsSessionOfResult lets a slow handler end during a drain, after the caller's session
// has been evicted from memory.
func TestDrainLoadsSessionOfResult(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		k := newLeasedKeeper(t)
		b, opened := &batched{rig: k.rig}, make(chan string, 1)
		b.rt.OpenSession(0, func(id string, _ uint64, _ error) { opened <- id })
		b.session.ID = <-opened
		var calls sync.WaitGroup
		ended := make(chan struct{})
		calls.Go(func() {
			got, err := b.waiting(1, k.command("Slow", "main", func(t grains.AnyTurn) string { <-ended; return fmt.Sprint(loans.Append(t, "")) }))
			if got != `"1"` || err != nil {
				t.Errorf("the slow call returned %s, %v; want the sequence number 1", got, err)
			}
		})
		bubble.Pass(10 * time.Millisecond)
		k.store.OnCommit(faultstore.Refuse)
		if _, err := b.one(1, k.command("Write", "other", func(grains.AnyTurn) string { return "" })); err == nil {
			t.Error("a write succeeded although its commit was refused")
		}
		k.store.OnCommit(nil)
		calls.Go(k.wantDrained)
		synctest.Wait()
		loaded := reach.Mark(t, "a load of the session")
		k.store.OnRead(func(read faultstore.Read) error {
			loaded()
			return read.Do()
		})
		close(ended)
		calls.Wait()
	})
}

// TestMessageThatReadsTooLong checks that a message whose handler keeps timing out while it reads entries
// is told from one whose reads fail. Later messages wait for either.
func TestMessageThatReadsTooLong(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		scan    func() error
		tooLong bool
	}{
		"many reads":   {func() error { time.Sleep(time.Second); return nil }, true},
		"broken store": {func() error { time.Sleep(10 * time.Second); return errBroken }, false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				k := newKeeper(t, actors.Config{EntryCacheBytes: 1, Mail: actors.MailLimits{FirstRetry: 10 * time.Millisecond}})
				k.stock(2000)
				k.restart()
				beforeEntries(k.store, row.scan)
				note := func(text string, lookups int) int {
					return k.task(func(s *library, t grains.AnyTurn) (string, error) {
						for i := range lookups {
							books.Has(t, title(i*700%2000))
						}
						s.Note = strings.TrimSpace(s.Note + " " + text)
						return "", nil
					})
				}
				first, later := note("first", 100), note("later", 0)
				if _, err := doWrite.Call(t.Context(), k, "sender", k.task(func(_ *library, t grains.AnyTurn) (string, error) {
					doWrite.Send(t, "main", first)
					doWrite.Send(t, "main", later)
					return "", nil
				})); err != nil {
					t.Fatal(err)
				}
				bubble.Pass(7 * time.Minute)
				list, err := k.raw("Library", invoke.GrainMessages, "main", "", quernv1.Encoding_ENCODING_JSON, "")
				if strings.Contains(list, "divide the work") != row.tooLong || err != nil {
					t.Errorf("the messages are %s, %v", list, err)
				}
				beforeEntries(k.store, nil)
				bubble.Pass(2 * time.Minute)
				got, err := doRead.Call(t.Context(), k, "main", k.task(func(s *library, _ grains.Reader) string { return s.Note }))
				if got != "first later" || err != nil {
					t.Errorf("the messages were applied in the order %q, %v", got, err)
				}
			})
		})
	}
}
