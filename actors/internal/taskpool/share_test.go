package taskpool_test

import (
	"fmt"
	"testing"

	"github.com/quern-io/quern/actors/internal/taskpool"
)

// fill takes slots for as long as the slot queue gets any, and returns their number.
func fill(p *taskpool.Pool, l *taskpool.SlotQueue) (n int) {
	for p.Take(l, nil) {
		n++
	}
	return n
}

func TestTasksThatHangLeaveASlotForEachOtherTask(t *testing.T) {
	t.Parallel()
	for _, tasks := range []int{1, 2, 3, 10, 500} {
		p := &taskpool.Pool{Limit: 4096}
		for i := range tasks {
			p.Declare("Kind", fmt.Sprint("Task", i))
		}
		for i, task := range p.Tasks() {
			n := fill(p, task.SlotQueue(false))
			if n == 0 || (tasks == 1 && n != 4096) || (tasks > 1 && n > 3584) {
				t.Errorf("task %d of %d got %d of 4096 slots", i+1, tasks, n)
			}
		}
	}
}

// greedy is a shard that always has another task.
type greedy struct {
	pool *taskpool.Pool
	line *taskpool.SlotQueue
}

func (g greedy) GrantSlot() {
	g.pool.Arrived()
	for g.pool.Take(g.line, g) {
		continue
	}
}

func TestBusyTasksConvergeOnEqualShares(t *testing.T) {
	t.Parallel()
	var pending []func()
	p := &taskpool.Pool{Limit: 300, Go: func(f func()) { pending = append(pending, f) }}
	first, second := p.Declare("Kind", "First"), p.Declare("Kind", "Second")
	for _, task := range p.Tasks() {
		fill(p, task.SlotQueue(false))
		p.Take(task.SlotQueue(false), greedy{p, task.SlotQueue(false)})
	}
	for range 200 {
		p.Release(first.SlotQueue(false), false)
		for ; len(pending) > 0; pending = pending[1:] {
			pending[0]()
		}
	}
	a, b := p.Backlog(first).Running, p.Backlog(second).Running
	if a < 135 || b < 135 {
		t.Errorf("the tasks have %d and %d of 300 slots, want about 140 each", a, b)
	}
}
