package grains_test

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/test/rig/reach"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
)

var notices = grains.NewFeed[string]("Library", "notices").Public()

// newNoticeBoard returns a keeper whose kind also has the public feed "notices".
func newNoticeBoard(t *testing.T, cfg actors.Config) *keeper {
	t.Helper()
	k := newKeeper(t, cfg)
	k.restart(books, loans, notices)
	return k
}

// post appends entries to the feed "notices" in one turn.
func (k *keeper) post(values ...string) {
	k.t.Helper()
	k.change(func(t grains.AnyTurn) {
		for _, v := range values {
			notices.Append(t, v)
		}
	})
}

// A listener records what a watcher or a follower yields.
type listener struct {
	mu   sync.Mutex
	seen []string
	err  error
}

func listen[T any](values iter.Seq2[T, error], show func(T) string) *listener {
	l := new(listener)
	go func() {
		for v, err := range values {
			text := show(v)
			l.mu.Lock()
			l.err = err
			if err == nil {
				l.seen = append(l.seen, text)
			}
			l.mu.Unlock()
		}
	}()
	return l
}

func showNotice(e grains.Entry[string]) string { return fmt.Sprintf("%d:%.10s", e.Seq, e.Value) }

func (k *keeper) follower(after uint64) *listener {
	return listen(notices.Follow(k.t.Context(), k, "main", after), showNotice)
}

func (k *keeper) watcher(task int) *listener {
	return listen(doRead.Watch(k.t.Context(), k, "main", task), strings.Clone)
}

// take waits for the bubble to settle, and returns what has been yielded since the last call.
func (l *listener) take() (seen string, err error) {
	bubble.Pass(2 * time.Second) // longer than any pause between two attempts
	l.mu.Lock()
	defer l.mu.Unlock()
	seen, l.seen = strings.Join(l.seen, " "), nil
	return seen, l.err
}

func (l *listener) want(t *testing.T, want string) {
	t.Helper()
	if got, err := l.take(); got != want || err != nil {
		t.Errorf("got %.200q, %v; want %.200q", got, err, want)
	}
}

func (l *listener) wantEnd(t *testing.T, reason failure.Reason, message string) {
	t.Helper()
	got, err := l.take()
	wantFailure(t, err, reason, message)
	if got != "" {
		t.Errorf("got %q before the error", got)
	}
}

func TestFollowerCursors(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		k := newNoticeBoard(t, actors.Config{})
		early := k.follower(0)
		early.want(t, "")
		k.post("a", "b", "c")
		early.want(t, "1:a 2:b 3:c")
		k.change(func(t grains.AnyTurn) { notices.Trim(t, 1) })

		oldest, resumed, fresh := k.follower(0), k.follower(2), listen(notices.FollowNew(t.Context(), k, "main"), showNotice)
		oldest.want(t, "3:c")
		resumed.want(t, "3:c")
		k.follower(1).wantEnd(t, failure.CursorTrimmed, `cannot follow Library/notices of "main" after entry 1: the entries up to 2 have been removed`)
		k.follower(4).wantEnd(t, failure.CursorAhead, "after entry 4: the feed has only reached entry 3")

		k.change(func(t grains.AnyTurn) { t.(*grains.Turn).Delete() })
		k.follower(2).wantEnd(t, failure.CursorTrimmed, "the entries up to 3")
		k.post("d")
		for _, l := range []*listener{early, oldest, resumed, fresh} {
			l.want(t, "4:d")
		}

		// A follower that started at 0 must not skip entries that are removed before it gets them.
		other := listen(notices.Follow(t.Context(), k, "other", 0), showNotice)
		other.want(t, "")
		if _, err := doWrite.Call(t.Context(), k, "other", k.task(func(_ *library, t grains.AnyTurn) (string, error) {
			notices.Append(t, "lost")
			notices.Append(t, "kept")
			notices.Trim(t, 1)
			return "", nil
		})); err != nil {
			t.Fatal(err)
		}
		other.wantEnd(t, failure.CursorTrimmed, "after entry 0")
	})
}

func TestRefusedWatchersAndFollowers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		k, ctx := newNoticeBoard(t, actors.Config{}), t.Context()
		follow := func(kind grains.Name, feed, key string) *listener {
			return listen(grains.NewFeed[string](kind, feed).Public().Follow(ctx, k, key, 0), showNotice)
		}
		watch := func(method, in string) *listener {
			return listen(grains.Read[string, string]("Library", method).Watch(ctx, k, "main", in), strings.Clone)
		}
		follow("Library", "loans", "main").wantEnd(t, failure.NotPublic, "the feed Library/loans is not public")
		follow("Library", "books", "main").wantEnd(t, failure.NotPublic, "Library/books is a table")
		follow("Library", "Read", "main").wantEnd(t, failure.UnknownMethod, `Library has no feed named "Read"`)
		follow("Museum", "notices", "main").wantEnd(t, failure.UnknownKind, "Museum")
		follow("Library", "notices", "").wantEnd(t, failure.InvalidKey, "empty")
		listen(grains.Feed[string]{}.Public().Follow(ctx, k, "main", 0), showNotice).wantEnd(t, failure.InvalidField, "empty feed")
		watch("Write", "").wantEnd(t, failure.InvalidField, "is a write method")
		watch("Raed", "").wantEnd(t, failure.UnknownMethod, "has no method Raed")
		watch(invoke.GrainMessages, "").wantEnd(t, failure.UnknownMethod, "cannot watch")
		watch("Read", "ten").wantEnd(t, failure.InvalidField, "is not a valid int")
		watch("Read", strings.Repeat("x", 16<<10)).wantEnd(t, failure.Limit, "16386 bytes, limit 16384")
		k.watcher(k.task(func(*library, grains.Reader) string { panic("broken") })).wantEnd(t, failure.HandlerFailed, "")

		both := &quernv1.GrainServiceFollowRequest{Kind: "Library", Feed: "notices", Key: "main", After: 3, FromNow: true}
		wantFailure(t, invoke.FollowFeed(ctx, k, both, 0, nil), failure.InvalidCursor, "both at the end of the feed and after entry 3")
		_, err := k.raw("Library", invoke.GrainFollow, "main", "", asIs, "\x09")
		wantFailure(t, err, failure.InvalidCursor, "malformed")
	})
}

// TestLiveUpdatesAreDurable checks that nothing is visible while its commit is in flight, and that a
// change whose commit fails is never visible.
func TestLiveUpdatesAreDurable(t *testing.T) {
	t.Parallel()
	for _, status := range []storage.Status{storage.Refused, storage.Unclear} {
		synctest.Test(t, func(t *testing.T) {
			k := newNoticeBoard(t, actors.Config{})
			follower, watcher := k.follower(0), k.watcher(k.task(func(_ *library, t grains.Reader) string { return strconv.Itoa(notices.Len(t)) }))
			watcher.want(t, "0")
			verdicts := make(chan storage.Status)
			k.store.OnBatch(func(storage.Batch) (storage.Status, bool) { return <-verdicts, false })
			go func() { _ = k.try(doWrite, func(t grains.AnyTurn) { notices.Append(t, "undone") }) }()
			follower.want(t, "")
			watcher.want(t, "")
			k.store.OnCommit(nil)
			verdicts <- status
			follower.want(t, "")
			watcher.want(t, "")
			k.post("kept")
			follower.want(t, "1:kept")
			watcher.want(t, "1")
		})
	}
}

func TestWatcherSeesEveryKindOfChange(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		k := newNoticeBoard(t, actors.Config{ResidentLimit: 1})
		w := k.watcher(k.task(func(s *library, t grains.Reader) string {
			title, _ := books.Get(t, "a")
			return s.Note + "/" + title
		}))
		note := func(text string) int {
			return k.task(func(s *library, _ grains.AnyTurn) (string, error) { s.Note = text; return "", nil })
		}
		call := func(m grains.WriteMethod[int, string], key string, task int) {
			if _, err := m.Call(t.Context(), k, key, task); err != nil {
				t.Fatal(err)
			}
		}
		w.want(t, "/")
		call(doWrite, "main", note("state"))
		w.want(t, "state/")
		k.change(func(t grains.AnyTurn) { books.Put(t, "a", "table") })
		w.want(t, "state/table")
		k.post("a change that does not alter the reply")
		w.want(t, "")
		call(doSlow, "main", note("slow"))
		w.want(t, "slow/table")
		k.change(func(t grains.AnyTurn) { doWrite.Send(t, "main", note("reminder"), grains.After(time.Minute)) })
		for i := range 20 { // these grains evict the watched one
			call(doWrite, strconv.Itoa(i), note("x"))
		}
		reach.Want(t, k.cfg.Metrics, reach.Eviction)
		bubble.Pass(time.Minute)
		w.want(t, "reminder/table")
		k.rt.LosePower()
		w.want(t, "")
		k.change(func(t grains.AnyTurn) { t.(*grains.Turn).Delete() })
		w.want(t, "/")
		k.stop()
		w.wantEnd(t, failure.Stopping, "")
	})
}

// TestWatchersShareReads uses a handler whose reply differs in each run, so that any needless run
// would cause further runs.
func TestWatchersShareReads(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		k := newNoticeBoard(t, actors.Config{})
		var runs atomic.Int64
		task := k.task(func(*library, grains.Reader) string { return strconv.FormatInt(runs.Add(1), 10) })
		watchers := make([]*listener, 200)
		for i := range watchers {
			watchers[i] = k.watcher(task)
		}
		bubble.Pass(time.Second)
		before := runs.Load()
		bubble.Pass(2 * time.Minute)
		k.post("a")
		for _, w := range watchers[:3] {
			if seen, err := w.take(); strings.Count(seen, " ") != 1 || !strings.HasSuffix(seen, fmt.Sprint(" ", before+1)) || err != nil {
				t.Errorf("a watcher got %q, %v; want its first reply and then %d", seen, err, before+1)
			}
		}
		if n := runs.Load() - before; n != 1 {
			t.Errorf("the handler ran %d times for one change, want 1", n)
		}
	})
}

func TestBlockedLoopsDelayNobody(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		k, release := newNoticeBoard(t, actors.Config{EntryCacheBytes: 1}), make(chan struct{})
		last := k.task(func(_ *library, t grains.Reader) string { return strconv.FormatUint(notices.Last(t), 10) })
		watcher := listen(doRead.Watch(t.Context(), k, "main", last), func(reply string) string { <-release; return reply })
		blocked := listen(notices.Follow(t.Context(), k, "main", 0), func(e grains.Entry[string]) string { <-release; return showNotice(e) })
		quick := k.follower(0)
		quick.want(t, "")
		var all []string
		for i := range 40 { // the entries fill several pages
			k.post(strings.Repeat("x", 10<<10))
			all = append(all, fmt.Sprint(i+1, ":xxxxxxxxxx"))
		}
		quick.want(t, strings.Join(all, " "))
		scans := k.scans.Load()
		close(release)
		watcher.want(t, "0 40")
		blocked.want(t, strings.Join(all, " "))
		if k.scans.Load() == scans {
			t.Error("the blocked follower did not catch up from the store")
		}
	})
}

// TestSlowWatchersDoNotStarveWrites makes 100 writes, a millisecond apart. They must take far less
// time than they would if each write caused a read.
func TestSlowWatchersDoNotStarveWrites(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		k := newNoticeBoard(t, actors.Config{})
		var watchers []*listener
		for range 5 {
			watchers = append(watchers, k.watcher(k.task(func(_ *library, t grains.Reader) string {
				time.Sleep(20 * time.Millisecond)
				return strconv.Itoa(notices.Len(t))
			})))
		}
		bubble.Pass(time.Second)
		began := time.Now()
		for range 100 {
			k.post("a")
			time.Sleep(time.Millisecond)
		}
		if took := time.Since(began); took > 200*time.Millisecond {
			t.Errorf("the writes took %v of virtual time, want at most 200ms", took)
		}
		for _, w := range watchers {
			if seen, err := w.take(); !strings.HasSuffix(seen, " 100") || err != nil {
				t.Errorf("a watcher got %q, %v; want 100 last", seen, err)
			}
		}
	})
}

func TestWatchersDoNotDelayFollowers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		k := newNoticeBoard(t, actors.Config{})
		for range 100 { // the reads for one change need 8 s of the watchers' budget
			k.watcher(k.task(func(*library, grains.Reader) string { time.Sleep(20 * time.Millisecond); return "" }))
		}
		bubble.Pass(10 * time.Second)
		follower := k.follower(0)
		follower.want(t, "")
		k.post("a")
		follower.want(t, "1:a")
	})
}

func TestFollowerLimit(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		k := newNoticeBoard(t, actors.Config{FollowerLimit: 2})
		large := grains.Read[string, string]("Library", "Read").Watch(t.Context(), k, "main", strings.Repeat("x", 2<<10))
		listen(large, strings.Clone).wantEnd(t, failure.TooManyFollowers, "limit 2") // this large request counts as three followers
		release := make(chan struct{})
		busy := listen(notices.Follow(t.Context(), k, "main", 0), func(e grains.Entry[string]) string { <-release; return showNotice(e) })
		ctx, leave := context.WithCancel(t.Context())
		leaving := listen(notices.Follow(ctx, k, "main", 0), showNotice)
		leaving.want(t, "")
		k.follower(0).wantEnd(t, failure.TooManyFollowers, "limit 2")

		// A newcomer takes the place of the busy follower, which must be able to continue anyway.
		k.post("a")
		leaving.want(t, "1:a")
		newcomer := k.follower(1)
		newcomer.want(t, "")
		k.post("b")
		newcomer.want(t, "2:b")
		close(release)
		busy.want(t, "1:a 2:b")
		leave()
		if _, err := leaving.take(); !errors.Is(err, context.Canceled) {
			t.Errorf("a canceled follower ended with %v", err)
		}
	})
}

// TestFollowConvertsValues follows a feed of protobuf messages. One entry has an earlier type, and
// another entry cannot be upgraded.
func TestFollowConvertsValues(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		k := newNoticeBoard(t, actors.Config{})
		k.post("old", "bad")
		origins := grains.NewFeed("Library", "notices", grains.UpgradeValue(1, func(old string) (*quernv1.StreamOrigin, error) {
			if old == "bad" {
				return nil, errBroken
			}
			return &quernv1.StreamOrigin{Node: old}, nil
		})).Public()
		k.restart(origins)
		k.change(func(t grains.AnyTurn) { origins.Append(t, &quernv1.StreamOrigin{Node: "new"}) })
		node := func(e grains.Entry[*quernv1.StreamOrigin]) string { return e.Value.GetNode() }
		seen, err := listen(origins.Follow(t.Context(), k, "main", 0), node).take()
		wantFailure(t, err, failure.Internal, "entry 2 of notices")
		if seen != "old" {
			t.Errorf("got %q before the unreadable entry, want old", seen)
		}
		listen(origins.Follow(t.Context(), k, "main", 2), node).want(t, "new")

		var got []string
		in := &quernv1.GrainServiceFollowRequest{Kind: "Library", Feed: "notices", Key: "main", After: 2, Encoding: asJSON}
		ctx, cancel := context.WithTimeout(t.Context(), 25*time.Second)
		defer cancel()
		err = invoke.FollowFeed(ctx, k, in, 10*time.Second, func(u *invoke.Update) error {
			got = append(got, fmt.Sprint(u.Cursor, u.Heartbeat))
			for _, e := range u.Entries {
				got = append(got, string(e.Value))
			}
			return nil
		})
		if want := []string{"3 false", `{"shard":0,"epoch":"0","node":"new"}`, "3 true", "3 true"}; !slices.Equal(got, want) || !errors.Is(err, failure.DeadlineExceeded) {
			t.Errorf("got %q, %v; want %q and DEADLINE_EXCEEDED", got, err, want)
		}
	})
}

// TestShortWaitsMakeProgress sends heartbeats more often than a read can finish.
func TestShortWaitsMakeProgress(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		k := newNoticeBoard(t, actors.Config{})
		task := k.task(func(*library, grains.Reader) string { time.Sleep(10 * time.Millisecond); return "late" })
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		in := &quernv1.GrainServiceWatchRequest{Kind: "Library", Key: "main", Method: "Read", Request: []byte(strconv.Itoa(task))}
		err := invoke.WatchRead(ctx, k, in, time.Millisecond, func(u *invoke.Update) error { return errors.New(string(u.Reply)) })
		if err.Error() != `"late"` {
			t.Errorf("the watch ended with %v, want the first reply", err)
		}
	})
}
