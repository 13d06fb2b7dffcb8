package bench

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/grains"
)

// carts returns a kind whose method Order sends a message that takes 100 ms, always to the same grain.
func carts() *grains.Kind {
	pack := grains.Write[int, int]("Cart", "Pack")
	return grains.New("Cart",
		grains.OnRead(grains.Read[int, int]("Cart", "Get"), func(n *int, _ *grains.View, _ int) (int, error) { return *n, nil }),
		grains.OnWrite(grains.Write[int, int]("Cart", "Order"), func(n *int, t *grains.Turn, _ int) (int, error) {
			*n++
			pack.Send(t, "depot", 0)
			return *n, nil
		}),
		grains.OnWrite(pack, func(_ *int, t *grains.SlowTurn, _ int) (int, error) {
			timerOnly(100*time.Millisecond, t.Done())
			return 0, nil
		}))
}

func TestNotesOnARealNode(t *testing.T) {
	order, get := Call{Method: "Cart/Order", Request: "1"}, Call{Method: "Cart/Get", Request: "1"}
	for _, c := range []struct {
		cfg    Config
		paused bool
		want   string
	}{
		{Config{Calls: []Call{order}, Rate: 12}, false, "messages of Cart/Pack pile up"},
		{Config{Calls: []Call{order}, Rate: 9}, false, ""},
		{Config{Calls: []Call{order}, Rate: 9, Duration: time.Second}, false, ""}, // the node repeats its report
		{Config{Calls: []Call{order}, Rate: 1}, true, "are paused"},
		{Config{Calls: []Call{get}, Rate: 1, Keys: 4}, false, "only 0 of the run's 4 grains of Cart exist"},
		{Config{Calls: []Call{get, order}, Rate: 9, Keys: 4, Seed: 1}, false, ""},
	} {
		synctest.Test(t, func(t *testing.T) {
			n, err := quern.Open(t.Context(), quern.Config{Store: quern.StoreMemory, Shards: 2, Paused: c.paused, Kinds: []*grains.Kind{carts()}})
			if err != nil {
				t.Fatal(err)
			}
			defer n.Close(context.WithoutCancel(t.Context()))
			c.cfg.Target, c.cfg.TargetName = n, Embedded
			c.cfg.pace = timerOnly
			r, err := Run(t.Context(), c.cfg)
			if err != nil {
				t.Fatal(err)
			}
			wantNote(t, r, c.want)
		})
	}
}
