//go:build long

package long

import (
	"context"
	"runtime/debug"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/sys/machine"
	"github.com/quern-io/quern/internal/test/rig/figure"
	"github.com/quern-io/quern/internal/test/rig/poll"
)

// TestAMillionReminders schedules a million reminders for the same time. While the reminders wait,
// they must use almost no memory or CPU. Each reminder must then run once, without stalling other
// calls.
func TestAMillionReminders(t *testing.T) {
	const count = 1_000_000
	var woken, wrong atomic.Int64
	set, wake := grains.Write[int64, int64]("Sleeper", "Set"), grains.Write[int64, int64]("Sleeper", "Wake")
	n, err := quern.Open(t.Context(), quern.Config{DataDir: t.TempDir(), Kinds: []*grains.Kind{grains.New("Sleeper",
		grains.OnWrite(set, func(turns *int64, t *grains.Turn, at int64) (int64, error) {
			*turns++
			if at != 0 {
				wake.Send(t, t.Key(), at, grains.Named("wake"), grains.At(time.Unix(at, 0)))
			}
			return 0, nil
		}),
		grains.OnWrite(wake, func(turns *int64, t *grains.Turn, at int64) (int64, error) {
			*turns++
			if *turns != 4 || t.Now().Unix() < at {
				wrong.Add(1)
			}
			return woken.Add(1), nil
		}))}})
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close(context.WithoutCancel(t.Context()))
	setAll := func(at int64) {
		const callers = 2000
		var all sync.WaitGroup
		for first := range callers {
			all.Go(func() {
				for k := first; k < count && !t.Failed(); k += callers {
					if _, err := set.Call(t.Context(), n, strconv.Itoa(k), at); err != nil {
						t.Error(err)
					}
				}
			})
		}
		all.Wait()
	}
	idle := func() time.Duration { // returns the CPU time used per second
		debug.FreeOSMemory() // return memory to the operating system now, so that the Go runtime does not do so during the measurement
		cpu := machine.CPUTime()
		time.Sleep(2 * time.Second)
		return (machine.CPUTime() - cpu) / 2
	}
	empty := idle()
	setAll(0)
	before, began := int64(inUse()), time.Now()
	setAll(began.Add(24 * time.Hour).Unix())
	setting := time.Since(began)
	// An inbox stays in memory for 10 s after a change.
	var each int64
	poll.Within(t, 5*time.Minute, "a waiting reminder takes at most 100 bytes", func() bool {
		each = (int64(inUse()) - before) / count
		return each <= 100
	})
	t.Logf("a waiting reminder takes %d bytes", each)
	cpu, limit := idle(), empty+20*time.Millisecond
	for try := 0; figure.Measuring() && cpu > limit && try < 30; try++ { // the store may still be compacting
		cpu = idle()
	}
	figure.Within(t, "idle-cpu", cpu, limit)

	// If the machine slows down, some reminders run while the others are still being moved.
	due := time.Now().Add(2 * setting)
	setAll(due.Unix())
	time.Sleep(time.Until(due))
	var took []time.Duration
	for len(took) == 0 || woken.Load() < count && time.Since(due) < 15*time.Minute {
		began := time.Now()
		if _, err := n.Counter("other"+strconv.Itoa(len(took)%100)).Add(t.Context(), 1); err != nil {
			t.Fatal(err)
		}
		took = append(took, time.Since(began))
	}
	slices.Sort(took)
	p99 := took[len(took)*99/100]
	t.Logf("%d came within %v; adds beside them: median %v, p99 %v, at most %v", woken.Load(), time.Since(due), took[len(took)/2], p99, took[len(took)-1])
	if woken.Load() != count || wrong.Load() != 0 {
		t.Errorf("%d came, %d of them twice or early", woken.Load(), wrong.Load())
	}
	figure.Within(t, "p99", p99, 50*time.Millisecond)
	figure.Within(t, "slowest", took[len(took)-1], 2*time.Second)
}
