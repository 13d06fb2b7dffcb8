package main

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
	"github.com/quern-io/quern/handles"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func watch(ctx context.Context, node handles.Invoker, show func(Dashboard)) error {
	for dashboard, err := range FleetAt(node, city).WatchDashboard(ctx) {
		if err != nil {
			return err
		}
		show(dashboard)
	}
	return nil
}

func follow(ctx context.Context, node handles.Invoker, lastSeen uint64, show func(Order)) error {
	for entry, err := range Deliveries.Follow(ctx, node, city, lastSeen) {
		if err != nil {
			return err
		}
		show(entry.Value)
	}
	return nil
}

func TestADeliveryReachesWatchersAndFollowers(t *testing.T) {
	w := grainstest.New(t, kinds()...)
	must(t, CourierAt(w, "Ada").Report(t.Context(), Position{Point{200, 200}, w.Now()}))
	must(t, OrderAt(w, "pizza").Place(t.Context(), Point{400, 200}))
	must(t, OrderAt(w, "pizza").Take(t.Context(), "Ada"))

	var last Dashboard
	ctx, stop := context.WithCancel(grains.WithUser(t.Context(), "alice"))
	defer stop()
	err := watch(ctx, w, func(d Dashboard) {
		if last.Couriers == nil {
			for range block/stride + 1 {
				w.Advance(tick)
				must(t, step(t.Context(), w, w.Now()))
			}
		}
		last = d
		if d.Couriers[0].Name == "Ada" && d.Couriers[0].Score.Deliveries == 1 && d.Delivered > 0 {
			stop()
		}
	})
	if !errors.Is(err, failure.Canceled) || !slices.Equal(last.Watching, []string{"alice"}) {
		t.Errorf("the watch ended with %+v, %v", last, err)
	}

	ctx, stop = context.WithCancel(t.Context())
	defer stop()
	err = follow(ctx, w, 0, func(o Order) {
		if o.ID == "pizza" {
			stop()
		}
	})
	if !errors.Is(err, failure.Canceled) {
		t.Errorf("the feed ended with %v", err)
	}
}

func TestPositionsCountOnceAndExpire(t *testing.T) {
	ctx, w := t.Context(), grainstest.New(t, kinds()...)
	ada := CourierAt(w, "Ada")
	first, second := Position{Point{0, 0}, w.Now()}, Position{Point{300, 400}, w.Now().Add(5 * time.Second)}
	for _, p := range []Position{first, second, second, first} {
		must(t, ada.Report(ctx, p))
	}
	if err := ada.Report(ctx, Position{At: w.Now().Add(time.Hour)}); !errors.Is(err, BadTime) {
		t.Errorf("a position from the future: got %v", err)
	}
	if d, err := FleetAt(w, city).Dashboard(ctx); d.Km != 0.5 || err != nil {
		t.Errorf("got %v km, %v; want 0.5", d.Km, err)
	}
	w.Advance(12 * time.Second)
	if trail, err := ada.Trail(ctx); !slices.Equal(trail, []Point{second.Point}) || err != nil {
		t.Errorf("got the trail %v, %v; want only %v", trail, err, second.Point)
	}
}

func TestRules(t *testing.T) {
	w := grainstest.New(t, kinds()...)
	site := routes(w.Web(open...))
	expect := func(token, path, body, want string) {
		t.Helper()
		r := httptest.NewRequest(http.MethodPost, "/api/Order/"+path, strings.NewReader(body))
		r.Header.Set("Content-Type", "application/json")
		r.Header.Set("Cookie", "guest="+token)
		response := httptest.NewRecorder()
		site.ServeHTTP(response, r)
		if got := fmt.Sprint("status ", response.Code, response.Body); !strings.Contains(got, want) {
			t.Errorf("%s by %s: got %s, want %s", path, token, got, want)
		}
	}
	const corner = `{"X":200,"Y":400}`
	for i := range 10 {
		expect("alice", fmt.Sprint("Place?key=", i), corner, "status 200")
	}
	expect("alice", "Place?key=10", corner, "status 429")
	w.Advance(time.Minute)
	expect("alice", "Place?key=10", corner, "status 200")
	expect("bob", "Place?key=0", corner, "EXISTS")
	expect("bob", "Place?key=11", `{"X":201,"Y":400}`, "BAD_ADDRESS")
	expect("bob", "Cancel?key=0", "{}", "DENIED")
	expect("alice", "Cancel?key=0", "{}", "status 200")
	expect("alice", "Cancel?key=0", "{}", "TOO_LATE")
}
