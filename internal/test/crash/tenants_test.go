//go:build system || long

package crash

import (
	"time"

	"github.com/quern-io/quern/grains"
	program "github.com/quern-io/quern/serve"
)

// tenantRole is the role of a program that runs the kind Tenant, and those of millKinds.
const tenantRole = "tenant"

var (
	startHanging = grains.Write[int, int]("Tenant", "StartHanging")
	startInstant = grains.Write[int, int]("Tenant", "StartInstant")
	countResults = grains.Read[struct{}, int]("Tenant", "CountResults")
	hangingTask  = grains.NewTask[int, int]("Tenant", "Hang")
	instantTask  = grains.NewTask[int, int]("Tenant", "Instant")
)

func tenantMain() {
	starts := func(task grains.Task[int, int]) func(*int, *grains.Turn, int) (int, error) {
		return func(_ *int, t *grains.Turn, n int) (int, error) {
			for i := range n {
				task.Start(t, i, grains.Timeout(time.Hour))
			}
			return n, nil
		}
	}
	count := func(results *int, _ *grains.Turn, _ grains.Result[int, int]) error { *results++; return nil }
	tenant := grains.New("Tenant",
		grains.OnWrite(startHanging, starts(hangingTask)),
		grains.OnWrite(startInstant, starts(instantTask)),
		grains.OnRead(countResults, func(results *int, _ *grains.View, _ struct{}) (int, error) { return *results, nil }),
		grains.OnTask(hangingTask, func(t *grains.TaskTurn, _ int) (int, error) { <-t.Done(); return 0, t.Err() }, count),
		grains.OnTask(instantTask, func(*grains.TaskTurn, int) (int, error) { return 0, nil }, count),
	)
	program.Main(append(millKinds(), tenant)...)
}
