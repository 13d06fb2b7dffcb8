package actors

import (
	"runtime"
	"sync"
	"testing"

	pactor "github.com/asynkron/protoactor-go/actor"
)

// quantumFunc is an actor that runs a function for each quantum.
type quantumFunc struct {
	pactor.MessageInvoker

	run func()
}

func (f quantumFunc) InvokeUserMessage(any) { f.run() }

// TestSuccessorOutlivesItsRunner ends a worker that has become the runner of a second shard. That shard is busy to
// all other goroutines, so it would never run again.
func TestSuccessorOutlivesItsRunner(t *testing.T) {
	t.Parallel()
	first, next := newMailbox(8, nil), newMailbox(8, nil)
	scheduled := make(map[*mailbox]int)
	for _, m := range []*mailbox{first, next} {
		m.schedule = func() { scheduled[m]++ }
		m.interrupted = func() {}
	}
	first.invoker = quantumFunc{run: func() {
		first.visitNext(next, func() { next.submit(new(call)) })
		if scheduled[next] != 0 {
			t.Error("the second shard has not become a successor")
		}
		runtime.Goexit()
	}}
	first.enter()
	first.submit(new(call))
	var worker sync.WaitGroup
	worker.Go(first.driveMore)
	worker.Wait()
	if scheduled[first] != 1 || scheduled[next] != 1 {
		t.Errorf("the shards were scheduled %d and %d times, want once each", scheduled[first], scheduled[next])
	}
}
