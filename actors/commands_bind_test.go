package actors_test

import (
	"slices"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/hidden"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

func withDeclared(tb testing.TB, declared ...*grains.Kind) func(*actors.Config) {
	tb.Helper()
	kinds, err := hidden.Of[grains.Kind]().Engines(declared)
	if err != nil {
		tb.Fatal(err)
	}
	return func(c *actors.Config) { c.Kinds = append(c.Kinds, kinds...) }
}

// commandOf returns a write to a user's grain, in the request's own encoding.
func commandOf(kind, method, key string, in any) *command {
	c, q := commandGrain(kind, method, key, in)
	if m, ok := in.(proto.Message); ok {
		q.Request, _ = proto.Marshal(m)
		q.Encoding = quernv1.Encoding_ENCODING_PROTO
	}
	return c
}

// TestHandlersMayKeepRequests checks that neither later commands nor the reuse of a batch's buffers
// change a request that a handler has kept.
func TestHandlersMayKeepRequests(t *testing.T) {
	t.Parallel()
	type (
		state struct{}
		flat  struct {
			Text string `json:",omitempty"`
		}
		deep struct{ Texts []string }
	)
	var kept []func() string
	keep := func(text func() string) error {
		kept = append(kept, text)
		return nil
	}
	synctest.Test(t, func(t *testing.T) {
		b := &batcher{rig: newRig(t, newMemory(), withDeclared(t, grains.New("Keeper",
			grains.OnWrite(grains.Write[flat, int]("Keeper", "Flat"), func(_ *state, _ *grains.Turn, in flat) (int, error) {
				return 0, keep(func() string { return in.Text })
			}),
			grains.OnWrite(grains.Write[*deep, int]("Keeper", "Deep"), func(_ *state, _ *grains.Turn, in *deep) (int, error) {
				return 0, keep(func() string { return in.Texts[0] })
			}),
		), grains.New("Messages",
			grains.OnWrite(grains.Write[*quernv1.Guard, *quernv1.Guard]("Messages", "Keep"), func(_ *quernv1.Guard, _ *grains.Turn, in *quernv1.Guard) (*quernv1.Guard, error) {
				return in, keep(in.GetLock)
			}),
		)))}
		var (
			all  []*command
			want []string
		)
		for _, text := range []string{"one", "", "two"} {
			want = append(want, text, text, text)
			all = append(all, commandOf("Keeper", "Flat", "k", flat{text}), commandOf("Keeper", "Deep", "k", deep{[]string{text}}),
				commandOf("Messages", "Keep", "k", &quernv1.Guard{Lock: text}))
		}
		b.singles(invoke.Session{}, all...)
		c := b.batch(invoke.Session{}, all)
		b.submit(c).next(len(all))
		for _, cmd := range c.List {
			clear(cmd.Request)
		}
		var got []string
		for _, text := range kept {
			got = append(got, text())
		}
		if want = slices.Repeat(want, 2); !slices.Equal(got, want) {
			t.Errorf("kept %q, want %q", got, want)
		}
	})
}

// TestBlockedHandlerInABatch checks that a handler delays the other shards of its batch by 5 ms,
// whether or not the timer is still armed from an earlier dispatch.
func TestBlockedHandlerInABatch(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		sleep := func(_ *struct{}, _ *grains.Turn, d time.Duration) (int, error) {
			time.Sleep(d)
			return 0, nil
		}
		b := &batcher{rig: newRig(t, newMemory(), withDeclared(t, grains.New("Sleeper", grains.OnWrite(grains.Write[time.Duration, int]("Sleeper", "Sleep"), sleep))))}
		sleeps := func(first time.Duration) (all []*command) {
			for i, d := range []time.Duration{first, 0} {
				all = append(all, commandOf("Sleeper", "Sleep", strconv.Itoa(i), d))
			}
			return all
		}
		b.singles(invoke.Session{}, sleeps(0)...)
		for pause := range 20 {
			pass(3 * time.Second) // the kind must not become costly, or its commands would leave their batches
			b.submit(b.batch(invoke.Session{}, sleeps(0))).next(2)
			pass(time.Duration(pause) * time.Millisecond / 2)
			began, c := time.Now(), b.batch(invoke.Session{}, sleeps(20*time.Millisecond))
			done := b.submit(c)
			if first := done.next(1); first[0] != 1 || c.List[1].Left || time.Since(began) != 5*time.Millisecond {
				t.Errorf("command %d finished after %v, want command 1 after 5ms", first[0], time.Since(began))
			}
			done.next(1)
		}
	})
}
