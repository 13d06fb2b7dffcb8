package grainstest_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
	"github.com/quern-io/quern/internal/wire/callinfo"
)

var (
	shopOrder  = grains.Write[string, string]("Shop", "Order")
	shopCharge = grains.Write[string, string]("Shop", "Charge") // reads the caller if the request is "who"
)

// shop has a slow handler that writes to a second grain, and then calls the function "then".
type shop struct {
	*grainstest.World

	t    *testing.T
	then func(*grains.SlowTurn) error
	ids  []string // of all runs
}

func inShop(t *testing.T, name string, test func(*shop)) {
	t.Helper()
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			s := &shop{t: t}
			s.World = grainstest.New(t, grains.New("Shop", grains.OnWrite(shopOrder, s.order), grains.OnWrite(shopCharge, s.charge)))
			test(s)
		})
	})
}

func (s *shop) order(_ *int, t *grains.SlowTurn, in string) (string, error) {
	s.ids = append(s.ids, t.ID())
	out, err := shopCharge.Call(t, t, "till", in)
	if err == nil && s.then != nil {
		err = s.then(t)
	}
	return out, err
}

func (*shop) charge(_ *int, t *grains.Turn, in string) (string, error) {
	if in == "who" {
		return t.Caller().User, nil
	}
	return in, nil
}

// named returns the context of a user whom the program has named.
func (s *shop) named(user string) context.Context { return grains.WithUser(s.t.Context(), user) }

// listed returns the context of a user from an access file.
func (s *shop) listed(user string) context.Context {
	return callinfo.With(s.t.Context(), &callinfo.Info{User: user})
}

func (s *shop) want(ctx context.Context, in, out string, want error) {
	s.t.Helper()
	if got, err := shopOrder.IdempotencyKey("order-1").Call(ctx, s, "k", in); got != out || !errors.Is(err, want) {
		s.t.Errorf("user %q got %q, %v; want %q, %v", callinfo.From(ctx).UserName(), got, err, out, want)
	}
}

func (s *shop) fail(ctx context.Context, in string) {
	s.t.Helper()
	s.then = func(*grains.SlowTurn) error { return errors.New("broken") }
	s.want(ctx, in, "", failure.OutcomeUnknown)
	s.then = nil
}

func TestUnfinishedCallBelongsToItsUser(t *testing.T) {
	t.Parallel()
	for source, as := range map[string]func(*shop, string) context.Context{"named": (*shop).named, "listed": (*shop).listed} {
		for name, begin := range map[string]func(*shop){
			"failure":           func(s *shop) { s.fail(as(s, "alice"), "who") },
			"failure and crash": func(s *shop) { s.fail(as(s, "alice"), "who"); s.Crash() },
			"23 hours":          func(s *shop) { s.fail(as(s, "alice"), "who"); s.Advance(23 * time.Hour) },
			"crash in the handler": func(s *shop) {
				ctx, cancel := context.WithCancel(as(s, "alice"))
				defer cancel()
				s.then = func(t *grains.SlowTurn) error { cancel(); <-t.Done(); return t.Err() }
				s.want(ctx, "who", "", failure.Canceled)
				s.Crash()
				synctest.Wait()
				s.then = nil
			},
		} {
			inShop(t, source+"/"+name, func(s *shop) {
				begin(s)
				s.want(as(s, "bob"), "who", "", failure.IDReused)
				s.want(callinfo.With(s.t.Context(), callinfo.Anonymous), "who", "", failure.IDReused)
				if len(s.ids) != 1 {
					s.t.Errorf("the handler ran %d times, want once", len(s.ids))
				}
				s.want(as(s, "alice"), "who", "alice", nil)
			})
		}
	}
	inShop(t, "finished by the program", func(s *shop) {
		s.fail(s.named("alice"), "who")
		s.want(s.t.Context(), "who", "alice", nil)
		s.want(s.named("bob"), "who", "", failure.IDReused)
	})
	inShop(t, "a guest logs in and retries", func(s *shop) {
		guest := callinfo.With(s.t.Context(), callinfo.Anonymous)
		s.fail(guest, "who")
		s.want(s.named("alice"), "who", "", nil) // the inner write is not applied again
		s.want(guest, "who", "", failure.IDReused)
	})
	inShop(t, "expired", func(s *shop) {
		s.fail(s.named("alice"), "who")
		s.Advance(25 * time.Hour)
		s.want(s.named("bob"), "who", "bob", nil)
	})
	inShop(t, "independent of the user", func(s *shop) {
		s.fail(s.listed("web"), "tea")
		s.want(s.listed("other"), "coffee", "", failure.IDReused)
		s.want(s.listed("reconciler"), "tea", "tea", nil)
		s.want(s.listed("web"), "tea", "tea", nil)
	})
	inShop(t, "begun without a binding, as by an earlier release", func(s *shop) {
		s.fail(s.t.Context(), "tea")
		s.want(s.named("alice"), "tea", "tea", nil)
		if s.ids[0] != s.ids[1] {
			s.t.Errorf("the runs had the IDs %q", s.ids)
		}
	})
}
