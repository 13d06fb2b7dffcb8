package grainstest_test

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"net/http"
	"net/http/httptest"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/hidden"
)

// A Witness reports who has called it. Its feed lists what its messages and tasks have seen.
var (
	witnessLog     = grains.NewFeed[string]("Witness", "log").Public()
	witnessNews    = grains.NewFeed[string]("Witness", "news")
	witnessSay     = grains.Write[string, string]("Witness", "Say")
	witnessNote    = grains.Write[string, string]("Witness", "Note") // internal
	witnessSpread  = grains.Write[string, string]("Witness", "Spread")
	witnessRelay   = grains.Write[string, string]("Witness", "Relay")
	witnessLook    = grains.Read[string, string]("Witness", "Look")
	witnessPeek    = grains.Read[string, string]("Witness", "Peek") // internal
	witnessCount   = grains.Read[string, string]("Witness", "Count")
	witnessEntries = grains.Read[string, []string]("Witness", "Entries")
	witnessErrand  = grains.NewTask[string, string]("Witness", "Errand")
)

func seenBy(t interface {
	Caller() grains.Caller
	Meta(string) string
},
) string {
	c := t.Caller()
	return fmt.Sprintf("%s|%s/%s|%s", c.User, c.Kind, c.Key, t.Meta("Lang"))
}

// witnesses returns the kind, and a counter of the runs of the method Count.
func witnesses() (*grains.Kind, *atomic.Int64) {
	counted := new(atomic.Int64)
	note := func(_ *struct{}, t *grains.Turn, what string) (string, error) {
		switch what {
		case "refuse":
			return "", failure.Refusal("NO")
		case "exit":
			runtime.Goexit()
		}
		witnessLog.Append(t, what+" "+seenBy(t))
		return seenBy(t), nil
	}
	look := func(_ *struct{}, v *grains.View, _ string) (string, error) { return seenBy(v), nil }
	return grains.New("Witness",
		grains.OnWrite(witnessSay, note), grains.OnWrite(witnessNote, note).Internal(),
		grains.OnRead(witnessLook, look), grains.OnRead(witnessPeek, look).Internal(),
		grains.OnWrite(witnessSpread, func(_ *struct{}, t *grains.Turn, what string) (string, error) {
			witnessNote.Send(t, "b", what)
			if what == "exit" {
				return "", nil
			}
			witnessNote.Send(t, "b", "refuse")
			witnessNote.Send(t, t.Key(), "reminder", grains.After(time.Minute))
			witnessRelay.Send(t, "c", "relayed message", grains.After(2*time.Minute))
			witnessErrand.Start(t, "task", grains.After(3*time.Minute))
			witnessNote.Send(t, t.Key(), "tick", grains.Named("tick"), grains.Every(time.Hour))
			grains.SubscribeValues(t, witnessNews, witnessNote, "b")
			witnessNews.Append(t, "entry")
			return "", nil
		}),
		grains.OnWrite(witnessRelay, func(_ *struct{}, t *grains.SlowTurn, what string) (string, error) {
			if what == "peek" {
				return witnessPeek.Call(grains.WithMeta(context.Background(), "lang", "fr"), t, "b", "")
			}
			return witnessNote.Call(t, t, "b", what)
		}),
		grains.OnRefusal(witnessNote, func(_ *struct{}, t *grains.Turn, _ grains.Refused[string]) error {
			witnessLog.Append(t, "refusal "+seenBy(t))
			return nil
		}),
		grains.OnTask(witnessErrand, func(t *grains.TaskTurn, what string) (string, error) {
			_, err := witnessNote.Call(t, t, "b", what)
			return seenBy(t), err
		}, func(_ *struct{}, t *grains.Turn, r grains.Result[string, string]) error {
			witnessLog.Append(t, "attempt "+r.Reply)
			witnessLog.Append(t, "result "+seenBy(t))
			return r.Err
		}),
		grains.OnRead(witnessCount, func(_ *struct{}, v *grains.View, _ string) (string, error) {
			counted.Add(1)
			return fmt.Sprint(witnessLog.Len(v)), nil
		}),
		grains.OnRead(witnessEntries, func(_ *struct{}, v *grains.View, _ string) (all []string, _ error) {
			for e := range witnessLog.After(v, 0) {
				all = append(all, e.Value)
			}
			slices.Sort(all)
			return all, nil
		}),
	).StoredAs("OldWitness").Keeps(witnessLog, witnessNews), counted
}

func witnessWorld(t *testing.T) *grainstest.World {
	t.Helper()
	kind, _ := witnesses()
	return grainstest.New(t, kind)
}

func asUser(ctx context.Context, user string) context.Context {
	return grains.WithMeta(grains.WithUser(ctx, user), "LANG", "de")
}

// TestUserAndMetadataTravel crashes the world after a turn, so every later handler gets the user and
// the metadata from the store.
func TestUserAndMetadataTravel(t *testing.T) {
	w := witnessWorld(t)
	if _, err := witnessSpread.Call(asUser(t.Context(), "ann"), w, "a", "message"); err != nil {
		t.Fatal(err)
	}
	w.Crash()
	w.Advance(2*time.Hour + time.Minute)
	for key, want := range map[string][]string{
		"a": {
			"attempt ann|Witness/a|de", "refusal ann|Witness/b|de", "reminder ann|Witness/a|de", "result ann|Witness/a|de",
			"tick ann|Witness/a|de", "tick ann|Witness/a|de",
		},
		"b": {"entry |Witness/a|", "message ann|Witness/a|de", "relayed message ann|Witness/c|de", "task ann|Witness/a|de"},
	} {
		if got, err := witnessEntries.Call(t.Context(), w, key, ""); !slices.Equal(got, want) || err != nil {
			t.Errorf("%s has seen %q, %v; want %q", key, got, err, want)
		}
	}
	if got, err := witnessRelay.Call(asUser(t.Context(), "bob"), w, "a", "peek"); got != "bob|Witness/a|fr" || err != nil {
		t.Errorf("an inner read with its own metadata has seen %q, %v", got, err)
	}
	if got, err := witnessSay.Call(t.Context(), w, "a", ""); got != "|/|" || err != nil {
		t.Errorf("a later call without a user has seen %q, %v", got, err)
	}
}

func TestIdempotencyKeyBelongsToItsUser(t *testing.T) {
	w := witnessWorld(t)
	for i, step := range []struct {
		user, id, what, reply string
		err                   error
	}{
		{"ann", "one", "", "ann|/|0", nil},
		{"ann", "one", "", "ann|/|0", nil}, // the metadata differs
		{"bob", "one", "", "", failure.IDReused},
		{"", "one", "", "ann|/|0", nil},
		{"", "two", "", "|/|4", nil},
		{"bob", "two", "", "|/|4", nil},
		{"ann", "three", "refuse", "", failure.Refused},
		{"bob", "three", "refuse", "", failure.IDReused},
	} {
		ctx := grains.WithMeta(grains.WithUser(t.Context(), step.user), "lang", fmt.Sprint(i))
		if got, err := witnessSay.IdempotencyKey(step.id).Call(ctx, w, "a", step.what); got != step.reply || !errors.Is(err, step.err) {
			t.Errorf("step %d: got %q, %v; want %q, %v", i, got, err, step.reply, step.err)
		}
		w.Crash()
	}
}

func TestOnlyGrainsReachInternalMethods(t *testing.T) {
	w := witnessWorld(t)
	ctx, grain := asUser(t.Context(), "ann"), w.As(grains.Caller{Kind: "Bank", Key: "x"})
	denied := func(what string, _ string, err error) {
		t.Helper()
		if !errors.Is(err, failure.Denied) {
			t.Errorf("%s: got %v, want DENIED", what, err)
		}
	}
	reply, err := witnessNote.IdempotencyKey("id").Call(ctx, w, "b", "")
	denied("a write", reply, err)
	if reply, err = witnessNote.IdempotencyKey("id").Call(ctx, grain, "b", ""); reply != "ann|Bank/x|de" || err != nil {
		t.Errorf("a grain got %q, %v", reply, err)
	}
	reply, err = witnessNote.IdempotencyKey("id").Call(ctx, w, "b", "")
	denied("a repeat of a grain's write", reply, err)
	reply, err = witnessPeek.Call(ctx, w, "b", "")
	denied("a read", reply, err)

	if _, err := witnessSpread.Call(ctx, w, "a", "exit"); err != nil {
		t.Fatal(err)
	}
	wantStuck(t, w, 1)
	reply, err = witnessNote.Call(t.Context(), w, "b", "")
	denied("a write after the handler of a message has ended its goroutine", reply, err)

	_, err = hidden.Of[grains.Kind]().Engines([]*grains.Kind{grains.New("Witness", grains.OnRefusal(witnessNote,
		func(*struct{}, *grains.Turn, grains.Refused[string]) error { return nil }).Internal())})
	if err == nil || !strings.Contains(err.Error(), "applies only to OnWrite and OnRead") {
		t.Errorf("marking an OnRefusal handler as internal: got %v", err)
	}
}

func TestInvalidMetadataFailsTheCall(t *testing.T) {
	w := witnessWorld(t)
	ctx := grains.WithMeta(grains.WithMeta(t.Context(), "big", strings.Repeat("x", grains.MaxMetaBytes)), "small", "x")
	if _, err := witnessSay.Call(ctx, w, "a", ""); !errors.Is(err, failure.Limit) || !strings.Contains(err.Error(), `8195 bytes with the entry "big", limit 8192`) {
		t.Errorf("got %v", err)
	}
	if got, err := witnessCount.Call(t.Context(), w, "a", ""); got != "0" || err != nil {
		t.Errorf("the log has %s entries, %v", got, err)
	}
}

// TestWatchersShareOnlyImpersonalReads starts watchers with different callers at the same time.
func TestWatchersShareOnlyImpersonalReads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		kind, counted := witnesses()
		w := grainstest.New(t, kind)
		ctx, stop := context.WithCancel(t.Context())
		var watchers sync.WaitGroup
		watch := func(replies iter.Seq2[string, error], want ...string) {
			watchers.Go(func() {
				var got []string
				for reply, err := range replies {
					if e, ok := errors.AsType[*failure.Error](err); ok {
						reply = e.Reason.String()
					}
					got = append(got, reply)
				}
				if !slices.Equal(got, want) {
					t.Errorf("a watcher got %q, want %q", got, want)
				}
			})
		}
		for i := range 20 {
			user := fmt.Sprint("user", i)
			ctx := asUser(ctx, user)
			watch(witnessCount.Watch(ctx, w, "a", ""), "0", "1", "CANCELED")
			watch(witnessLook.Watch(ctx, w, "a", ""), user+"|/|de", "CANCELED")
			watch(witnessPeek.Watch(ctx, w.As(grains.Caller{Kind: "Bank", Key: "x"}), "a", ""), user+"|Bank/x|de", "CANCELED")
			watch(witnessPeek.Watch(ctx, w, "a", ""), "DENIED")
		}
		watch(witnessLook.Watch(ctx, w, "a", ""), "|/|", "CANCELED")
		time.Sleep(time.Second)
		counted.Store(0)
		if _, err := witnessSay.Call(ctx, w, "a", ""); err != nil {
			t.Error(err)
		}
		time.Sleep(time.Second)
		if counted.Load() != 1 {
			t.Errorf("the handler that ignores its caller ran %d times after one change, want once", counted.Load())
		}
		stop()
		watchers.Wait()
	})
}

func TestInterceptorOutcomes(t *testing.T) {
	type next = func(context.Context) error
	w := witnessWorld(t)
	for name, test := range map[string]struct {
		do      func(context.Context, next) error
		want    error
		applied string
	}{
		"allows":              {func(ctx context.Context, next next) error { return next(ctx) }, nil, "1"},
		"returns an error":    {func(context.Context, next) error { return errors.New("no\xff") }, failure.Denied, "0"},
		"returns a refusal":   {func(context.Context, next) error { return failure.Refusal("NO").Refuse("no") }, failure.Denied, "0"},
		"asks for a login":    {func(context.Context, next) error { return failure.Unauthenticated }, failure.Unauthenticated, "0"},
		"fails temporarily":   {func(context.Context, next) error { return failure.New(failure.NotOwner, "no") }, failure.Overloaded, "0"},
		"drops its context":   {func(_ context.Context, next next) error { return next(t.Context()) }, failure.HandlerFailed, "0"},
		"does nothing":        {func(context.Context, next) error { return nil }, failure.HandlerFailed, "0"},
		"panics":              {func(context.Context, next) error { panic("secret") }, failure.HandlerFailed, "0"},
		"panics afterwards":   {func(ctx context.Context, next next) error { _ = next(ctx); panic("secret") }, failure.Internal, "1"},
		"refuses afterwards":  {func(ctx context.Context, next next) error { _ = next(ctx); return failure.Denied }, failure.Internal, "1"},
		"calls next twice":    {func(ctx context.Context, next next) error { _ = next(ctx); _ = next(ctx); return nil }, nil, "1"},
		"hides next's error":  {func(ctx context.Context, next next) error { _ = next(grains.WithMeta(ctx, "", "")); return nil }, failure.InvalidField, "0"},
		"wraps next's error":  {func(ctx context.Context, next next) error { return errors.Join(next(grains.WithMeta(ctx, "", ""))) }, failure.InvalidField, "0"},
		"returns a typed nil": {func(ctx context.Context, next next) error { _ = next(ctx); return (*failure.Error)(nil) }, nil, "1"},
	} {
		client := w.Intercepted(func(ctx context.Context, _ grains.Call, next next) error { return test.do(ctx, next) })
		_, err := witnessSay.Call(t.Context(), client, name, "")
		applied, _ := witnessCount.Call(t.Context(), w, name, "")
		if !errors.Is(err, test.want) || applied != test.applied || err != nil && strings.Contains(err.Error(), "secret") {
			t.Errorf("the interceptor %s: got %v and %s writes, want %v and %s", name, err, applied, test.want, test.applied)
		}
	}
}

func TestInterceptorsSeeTheCall(t *testing.T) {
	var seen []string
	client := witnessWorld(t).Intercepted(
		func(ctx context.Context, _ grains.Call, next func(context.Context) error) error {
			return next(grains.WithUser(ctx, "bob"))
		},
		func(ctx context.Context, call grains.Call, next func(context.Context) error) error {
			seen = append(seen, fmt.Sprint(call))
			return next(ctx)
		})
	ctx := asUser(t.Context(), "ann")
	if got, err := witnessRelay.Call(ctx, client, "a", ""); got != "bob|Witness/a|de" || err != nil {
		t.Errorf("got %q, %v", got, err)
	}
	_, _ = grains.Read[string, string]("OldWitness", "Look").Call(ctx, client, "a", "")
	for range witnessLog.Follow(ctx, client, "b", 0) { //nolint:errcheck // only the interceptor's view matters
		break
	}
	_, _ = handles.NewCounter(client, "c").Add(t.Context(), 1)
	want := []string{
		"{Witness a Relay   false false {bob  } map[lang:de]}", "{Witness a Look   true false {bob  } map[lang:de]}",
		"{Witness b  log  true true {bob  } map[lang:de]}", "{counter c Add   false false {bob  } map[]}",
	}
	if !slices.Equal(seen, want) {
		t.Errorf("the interceptor has seen\n%q, want\n%q", seen, want)
	}
}

func TestEndStreamsEndsOnlyThoseOfTheUser(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		look := grains.Read[struct{}, int]("Window", "Look")
		handler := grains.OnRead(look, func(*struct{}, *grains.View, struct{}) (int, error) { return 0, nil })
		w := grainstest.New(t, grains.New("Window", handler))
		site := w.Web(look.Allow(grains.Owner))
		users := []string{"ann", "bob"}
		ended := make(chan string, len(users))
		for _, user := range users {
			go func() {
				r := httptest.NewRequestWithContext(grains.WithUser(t.Context(), user), http.MethodGet, "/Window/Look?key="+user, nil)
				site.ServeHTTP(httptest.NewRecorder(), r)
				ended <- user
			}()
		}
		synctest.Wait()
		for _, user := range users {
			if err := w.EndStreams(t.Context(), user); err != nil {
				t.Fatal(err)
			}
			synctest.Wait()
			if n := len(ended); n != 1 || <-ended != user {
				t.Fatalf("%d streams have ended, want only the one of %s", n, user)
			}
		}
	})
}
