//go:build system || long

package crash

import (
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/grains"
)

// grindTime is how long each handler of the kind Mill keeps its processor.
const grindTime = 4 * time.Millisecond

var (
	grind       = grains.Write[int, int]("Mill", "Grind")
	grindSlowly = grains.Write[int, int]("Mill", "GrindSlowly")
	grindLater  = grains.Write[int, int]("Mill", "GrindLater")
	queueWork   = grains.Write[millWork, int]("Mill", "Queue")
	countWork   = grains.Read[struct{}, millWork]("Meter", "Count")
	grindTask   = grains.NewTask[int, int]("Mill", "GrindTask")
)

// millWork counts the runs of handlers.
type millWork struct{ Calls, Reminders, Tasks int }

// computed keeps the compiler from removing the loop of compute.
var computed atomic.Uint64

func compute(iterations int) {
	x := uint64(1)
	for range iterations {
		x = x*6364136223846793005 + 1
	}
	computed.Store(x)
}

// calibrate returns the iterations that take grindTime of a processor, even if the machine is busy.
func calibrate() int {
	const iterations = 100_000
	fastest := time.Hour
	for range 20 {
		began := time.Now()
		compute(iterations)
		fastest = min(fastest, time.Since(began))
	}
	return int(iterations * grindTime / fastest)
}

// millKinds returns the kind Mill, whose handlers only compute, and the kind Meter, which counts their runs.
func millKinds() []*grains.Kind {
	var calls, reminders, tasks atomic.Int64
	iterations := calibrate()
	spin := func(runs *atomic.Int64) (int, error) {
		compute(iterations)
		return int(runs.Add(1)), nil
	}
	mill := grains.New("Mill",
		grains.OnWrite(grind, func(n *int, _ *grains.Turn, _ int) (int, error) { *n++; return spin(&calls) }),
		grains.OnWrite(grindSlowly, func(n *int, _ *grains.SlowTurn, _ int) (int, error) { *n++; return spin(&calls) }),
		grains.OnWrite(grindLater, func(n *int, _ *grains.Turn, _ int) (int, error) { *n++; return spin(&reminders) }),
		grains.OnWrite(queueWork, func(_ *int, t *grains.Turn, w millWork) (int, error) {
			for i := range w.Reminders {
				grindLater.Send(t, t.Key(), i, grains.After(time.Second))
			}
			for i := range w.Tasks {
				grindTask.Start(t, i)
			}
			return 0, nil
		}),
		grains.OnTask(grindTask,
			func(*grains.TaskTurn, int) (int, error) { return spin(&tasks) },
			func(*int, *grains.Turn, grains.Result[int, int]) error { return nil }),
	)
	meter := grains.New("Meter", grains.OnRead(countWork, func(*int, *grains.View, struct{}) (millWork, error) {
		return millWork{int(calls.Load()), int(reminders.Load()), int(tasks.Load())}, nil
	}))
	return []*grains.Kind{mill, meter}
}
