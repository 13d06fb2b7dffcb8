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
	"github.com/quern-io/quern/internal/machine"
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
				wake.Send(t, t.Key(), at, grains.At(time.Unix(at, 0)))
			}
			return 0, nil
		}),
		grains.OnWrite(wake, func(turns *int64, t *grains.Turn, at int64) (int64, error) {
			*turns++
			if *turns != 3 || t.Now().Unix() < at {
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
	empty, began := idle(), time.Now()
	setAll(0)
	due, before := time.Now().Add(5*time.Since(began)+30*time.Second), int64(inUse())
	setAll(due.Unix())
	if left := time.Until(due); left < 21*time.Second { // an inbox stays in memory for 10 s after a change, and for 10 s before one of its reminders is due
		t.Fatalf("setting them took so long that they are due in %v", left)
	}
	time.Sleep(time.Until(due) - 8*time.Second)
	each, cpu := (int64(inUse())-before)/count, idle()
	t.Logf("a reminder that waits takes %d bytes; the node %v of CPU a second, %v without any", each, cpu, empty)
	if each > 100 || cpu > empty+20*time.Millisecond {
		t.Error("that is more than next to nothing")
	}
	time.Sleep(time.Until(due))
	var took []time.Duration
	for woken.Load() < count && time.Since(due) < 5*time.Minute {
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
	if p99 > 50*time.Millisecond || took[len(took)-1] > 2*time.Second {
		t.Error("calls were held up")
	}
}
