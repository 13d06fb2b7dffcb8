package web

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/bubble"
)

func TestARuleHoldsForEachUpdate(t *testing.T) {
	t.Parallel()
	isOwner := grains.Read[none, bool]("Board", "IsOwner")
	const private, refused = 777777777, 888888888 // a board with so many clicks belongs to somebody else
	test := func(t *testing.T, p protocol) {
		t.Helper()
		node := openNode(t, grains.New("Board",
			grains.OnWrite(add, func(b *board, t *grains.Turn, in click) (int, error) {
				b.Clicks = in.By
				clicks.Append(t, b.Clicks)
				return 0, nil
			}),
			grains.OnRead(total, func(b *board, _ *grains.View, _ none) (int, error) {
				if b.Clicks == refused {
					return 0, tooMany.Refuse("%d", b.Clicks)
				}
				return b.Clicks, nil
			}),
			grains.OnRead(isOwner, func(b *board, _ *grains.View, _ none) (bool, error) { return b.Clicks == 1, nil })).Keeps(clicks))
		set := func(n int) {
			if _, err := add.Call(t.Context(), node, "ann", click{By: n}); err != nil {
				t.Fatal(err)
			}
			bubble.Pass(time.Second)
		}
		own := quern.Route("/own/{key}", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			for n, err := range total.Watch(r.Context(), node, "ann", none{}) {
				fmt.Fprintln(w, n, err)
				w.(http.Flusher).Flush()
			}
		}))
		admits := func(is bool) bool { return is }
		called := grains.AskCalled(isOwner, admits)
		for _, rule := range []grains.Rule{called, grains.Ask(isOwner, admits)} {
			for _, n := range []int{private, refused} {
				set(1)
				s := serveStream(node.Web(rule.Allow(total, clicks), called.Allow(own)), p.request(t, "ann"))
				bubble.Pass(time.Second)
				before, endedEarly := s.String(), s.ended.Load()
				set(n)
				if got := strings.TrimPrefix(s.String(), before); endedEarly || !s.ended.Load() || strings.Contains(got, fmt.Sprint(n)) {
					t.Errorf("the owner got %q, and the former owner %q", before, got)
				}
			}
		}
	}
	inEachProtocol(t, test)
	synctest.Test(t, func(t *testing.T) { test(t, protocol{method: http.MethodGet, path: "/own/ann"}) })
}

func TestARuleHoldsForTheWatchesOfARoute(t *testing.T) {
	t.Parallel()
	isOwner := grains.Read[none, bool]("Board", "IsOwner")
	admits := func(is bool) bool { return is }
	const shared, private = 555555555, 777777777
	synctest.Test(t, func(t *testing.T) {
		node := openNode(t, grains.New("Board",
			grains.OnWrite(add, func(b *board, _ *grains.Turn, in click) (int, error) {
				b.Clicks = in.By
				return 0, nil
			}),
			grains.OnRead(total, func(b *board, _ *grains.View, _ none) (int, error) { return b.Clicks, nil }),
			grains.OnRead(isOwner, func(b *board, _ *grains.View, _ none) (bool, error) { return b.Clicks != private, nil })))
		set := func(n int) {
			if _, err := add.Call(t.Context(), node, "ann", click{By: n}); err != nil {
				t.Fatal(err)
			}
			bubble.Pass(time.Second)
		}
		change := func(ctx context.Context) (n int, err error) {
			for n, err = range total.Watch(ctx, node, "ann", none{}) {
				if n != 1 {
					break
				}
			}
			return n, err
		}
		detached := make(chan int, 1)
		longPoll := quern.JSON(func(_ http.ResponseWriter, r *http.Request, _ none) (int, error) {
			go func() {
				n, _ := change(context.WithoutCancel(r.Context()))
				detached <- n
			}()
			return change(r.Context())
		})
		site := node.Web(grains.AskCalled(isOwner, admits).Allow(quern.Route("/called/{key}", longPoll)),
			grains.Ask(isOwner, admits).Allow(quern.Route("/tenant/{tenant}", longPoll)))
		for _, path := range []string{"/called/ann", "/tenant/ann"} {
			for n, want := range map[int]string{shared: fmt.Sprint(shared), private: "DENIED"} {
				set(1)
				s := serveStream(site, protocol{http.MethodPost, path, "application/json", "{}"}.request(t, "ann"))
				set(n)
				if !s.ended.Load() || !strings.Contains(s.String(), want) {
					t.Errorf("%s: got %q after a change to %d", path, s, n)
				}
				if got := <-detached; got != n {
					t.Errorf("%s: a watch that outlasts the request got %d, want %d", path, got, n)
				}
			}
		}
	})
}

func TestAViewSaysThatItIsBehind(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		who := grains.Read[none, string]("Board", "Who")
		node := openNode(t, grains.New("Board",
			grains.OnWrite(add, func(b *board, _ *grains.Turn, in click) (int, error) {
				b.Clicks = in.By
				return 0, nil
			}),
			grains.OnQuery(who, func(b *board, q *grains.Query, _ none) (string, error) {
				time.Sleep(time.Duration(b.Clicks) * time.Second)
				return grains.UserFrom(q), nil
			})))
		r := protocol{http.MethodPost, "/views", "application/json", `{"views":[{"path":"/Board/Who?key=b"}]}`}.request(t, "ann")
		r.Header.Set("Accept", "text/event-stream; pulse=1")
		s := serveStream(node.Web(who.Allow(grains.Anyone)), r)
		expect := func(after time.Duration, count int, last string) {
			t.Helper()
			bubble.Pass(after)
			if events := strings.Split(s.String(), "data: ")[1:]; len(events) != count || !strings.Contains(events[count-1], last) {
				t.Fatalf("got %q, want %d events, the last with %s", events, count, last)
			}
		}
		expect(9*time.Second, 1, `"reply":"ann"`)
		expect(2*time.Second, 2, `{"view":0}`)
		if _, err := add.Call(t.Context(), node, "b", click{By: 6}); err != nil {
			t.Fatal(err)
		}
		expect(5*time.Second, 3, `"retry":true`)
		expect(2*time.Second, 4, `{"view":0}`)
	})
}
