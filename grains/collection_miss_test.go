package grains_test

import (
	"fmt"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/internal/wire/op"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

const coldBooks = 10_000

// newColdKeeper returns a keeper with a table that is not in memory, and is not expected to fit.
func newColdKeeper(t *testing.T) *keeper {
	t.Helper()
	k := newKeeper(t, actors.Config{EntryCacheBytes: 2 << 20})
	k.stock(coldBooks)
	k.restart()
	return k
}

// scattered returns the titles of a cold keeper in an order without locality.
func scattered(i int) string { return title(i * 3821 % coldBooks) }

// TestMissesReadWhatTheyNeed counts the store's work for several patterns of access.
func TestMissesReadWhatTheyNeed(t *testing.T) {
	t.Parallel()
	const lookups = 300
	k := newColdKeeper(t)
	var scans atomic.Int64
	k.store.OnScan(func(scan faultstore.Scan) error {
		if scan.Backward { // each lookup that scans does so in both directions
			scans.Add(1)
		}
		return scan.Do()
	})
	wantReads := func(pattern string, most int64, use func(t grains.AnyTurn)) {
		t.Helper()
		k.scans.Store(0)
		k.change(use)
		if k.scans.Load() > most {
			t.Errorf("%s: %d reads of the store, want at most %d", pattern, k.scans.Load(), most)
		}
	}
	putAll := func(name func(int) string) func(grains.AnyTurn) {
		return func(t grains.AnyTurn) {
			for i := range lookups {
				books.Put(t, name(i), "new")
			}
		}
	}
	wantReads("scattered keys", lookups, putAll(scattered))
	if scans.Load() > lookups/30 {
		t.Errorf("%d of %d scattered lookups scanned", scans.Load(), lookups)
	}
	wantReads("the same keys", 0, putAll(scattered))
	wantReads("new keys in order", 3, putAll(func(i int) string { return title(coldBooks + i) }))
	wantReads("an iteration past single keys", coldBooks/250, func(t grains.AnyTurn) {
		for range books.All(t) {
		}
	})
	wantReads("absent keys afterwards", 0, putAll(func(i int) string { return fmt.Sprint(scattered(i), "a") }))
}

// TestWritesKeepTheirOrderAndShareReads queues writes and messages behind a write that has missed. Some
// of them miss nothing, and others miss two keys.
func TestWritesKeepTheirOrderAndShareReads(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const writes, readTime = 60, time.Second
		k := newColdKeeper(t)
		beforeEntries(k.store, func() error { time.Sleep(readTime); return nil })
		var want strings.Builder
		var receipts atomic.Int32
		receipt := k.task(func(*library, grains.AnyTurn) (string, error) { receipts.Add(1); return "", nil })
		note := func(text string, titles ...string) int {
			want.WriteString(text)
			return k.task(func(s *library, t grains.AnyTurn) (string, error) {
				s.Note += text
				doWrite.Send(t, "clerk", receipt)
				seq := loans.Append(t, text)
				for _, name := range titles {
					books.Put(t, name, text)
				}
				return fmt.Sprint(seq - coldBooks), nil
			})
		}
		began, done := time.Now(), op.NewWaiter(writes)
		replies := make([]quernv1.GrainReply, writes)
		for i := range writes {
			titles := []string{scattered(i), scattered(writes + i)}
			command := &quernv1.GrainCommand{Kind: "Library", Key: "main", Method: "Write"}
			command.Request = fmt.Append(nil, note(fmt.Sprint(" w", i), titles[:(i+1)%3]...))
			k.rt.Submit(0, &actors.Operation{Kind: "Library", Key: "main", Command: command, Reply: &replies[i]}, time.Time{}, done.For(i))
			synctest.Wait()
			message := note(fmt.Sprint(" m", i))
			send := k.task(func(_ *library, t grains.AnyTurn) (string, error) { doWrite.Send(t, "main", message); return "", nil })
			if _, err := doWrite.Call(t.Context(), k, "sender", send); err != nil {
				t.Fatal(err)
			}
		}
		done.Wait(t.Context())
		if reads := int(time.Since(began) / readTime); reads > 6 {
			t.Errorf("%d writes waited for %d reads in a row", writes, reads)
		}
		for i := range writes {
			if _, err := done.Answer(i); err != nil || string(replies[i].GetReply()) != fmt.Sprintf(`"%d"`, 2*i+1) {
				t.Errorf("write %d returned %s, %v", i, replies[i].GetReply(), err)
			}
		}
		bubble.Pass(time.Second)
		got, err := doRead.Call(t.Context(), k, "main", k.task(func(s *library, _ grains.Reader) string { return s.Note }))
		if got != want.String() || err != nil || receipts.Load() != 2*writes {
			t.Errorf("applied %q, %v, with %d receipts; want %q", got, err, receipts.Load(), want.String())
		}
	})
}

// TestTrialDecidesNothing queues calls that fail unless the write before them has been applied.
func TestTrialDecidesNothing(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		k := newColdKeeper(t)
		release := k.blockScans()
		var tried atomic.Int32
		first := k.task(func(_ *library, t grains.AnyTurn) (string, error) {
			loans.Append(t, "")
			books.Put(t, title(0), "")
			return "", nil
		})
		go func() {
			if _, err := doWrite.Call(t.Context(), k, "main", first); err != nil {
				t.Error(err)
			}
		}()
		for i, fail := range []func() error{
			func() error { return errClosedToday },
			func() error { return errBroken },
			func() error { panic("too early") },
		} {
			synctest.Wait()
			task := k.task(func(_ *library, t grains.AnyTurn) (string, error) {
				if loans.Append(t, "") == coldBooks+1 {
					tried.Add(1)
					return "", fail()
				}
				return "", nil
			})
			go func() {
				if _, err := doWrite.IdempotencyKey(title(i)).Call(t.Context(), k, "main", task); err != nil {
					t.Error(err)
				}
			}()
		}
		synctest.Wait()
		release()
		bubble.Pass(time.Second)
		if tried.Load() != 3 {
			t.Errorf("%d calls had a trial, want 3", tried.Load())
		}
		k.want("10000 10004 10004", lengths)
	})
}

// TestTrialOfRetry queues two retries whose handlers would end their goroutines. The first repeats a write
// that has its result, and the second repeats the running write. Neither may be reported as not applied.
func TestTrialOfRetry(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		k := newColdKeeper(t)
		var exits atomic.Bool
		put := func(name string) func() error {
			task := k.task(func(_ *library, t grains.AnyTurn) (string, error) {
				if exits.Load() {
					runtime.Goexit()
				}
				books.Put(t, name, "new")
				return "", nil
			})
			return func() error {
				command := &quernv1.GrainCommand{Kind: "Library", Key: "main", Method: "Write", Request: fmt.Append(nil, task)}
				o := &actors.Operation{Kind: "Library", Key: "main", IdempotencyKey: name, Command: command, Reply: new(quernv1.GrainReply)}
				done := op.NewWaiter(1)
				go k.rt.Submit(0, o, time.Time{}, done.For(0))
				done.Wait(t.Context())
				_, err := done.Answer(0)
				return err
			}
		}
		start := func(call func() error) {
			go func() {
				if err := call(); err != nil {
					t.Error(err)
				}
			}()
			bubble.Pass(time.Second)
		}
		applied, running := put(scattered(1)), put(scattered(2))
		start(applied)
		release := k.blockScans()
		start(running)
		exits.Store(true)
		start(applied)
		wantFailure(t, running(), failure.OutcomeUnknown, "interrupted")
		release()
		bubble.Pass(time.Second)
		k.want("newtrue", book(scattered(2)))
	})
}
