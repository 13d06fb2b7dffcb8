package node_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/grains"
)

// TestScheduleContinuesWhileTheClockCatchesUp sets a schedule again and again in a shard that runs slowly. A
// handler's time is then often later than that of its batch, as it is whenever a batch takes a millisecond.
func TestScheduleContinuesWhileTheClockCatchesUp(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		set := grains.Write[int, int]("Rota", "Set")
		tick := grains.Write[int, int]("Rota", "Tick")
		rotas := grains.New("Rota",
			grains.OnWrite(set, func(ticks *int, t *grains.Turn, _ int) (int, error) {
				tick.Send(t, t.Key(), 0, grains.Named("rota"), grains.Every(time.Second))
				return *ticks, nil
			}),
			grains.OnWrite(tick, func(ticks *int, _ *grains.Turn, _ int) (int, error) {
				*ticks++
				return 0, nil
			}))
		var c wrongClock
		n := openWithClock(t, c.now, rotas)
		c.set(-time.Minute)
		var ticks int
		for range 400 {
			time.Sleep(7 * time.Millisecond)
			var err error
			ticks, err = set.Call(t.Context(), n, "k", 0)
			if err != nil {
				t.Fatal(err)
			}
		}
		if ticks != 2 {
			t.Errorf("the reminder has run %d times in 2.5 s of the shard's time", ticks)
		}
	})
}
