package stream

import (
	"runtime"
	"sync"
	"time"

	"github.com/quern-io/quern/internal/op"
	"github.com/quern-io/quern/internal/wire"
)

// allowedCalls forms batches from the operations of a stream that their interceptors have allowed.
// The goroutine that opens a batch yields once, so that the interceptors that can run add their
// commands, and then submits the batch. Nothing waits for an interceptor that blocks.
type allowedCalls struct {
	mu   sync.Mutex    // guards the fields below, and the open batch
	open *allowedBatch // nil if no batch accepts commands
	last int           // the length of the latest batch, which predicts the next batch's length
}

// allowedBatch is a batch in which each command has a goroutine that waits for it.
type allowedBatch struct {
	op.Commands

	finished []chan<- struct{} // by place
}

// run runs a command in a batch, and returns it when it has finished. The channel must be empty, and
// have capacity 1.
func (a *allowedCalls) run(to op.CommandSubmitter, cmd *op.Command, deadline time.Time, finished chan struct{}) *op.Command {
	b, place := a.add(cmd, deadline, finished)
	if place == 0 {
		runtime.Gosched()
		a.close(b)
		to.SubmitCommands(&b.Commands, allPlaces[:len(b.List)])
	}
	<-finished
	return &b.List[place]
}

// add adds a command to the open batch. The batch gets the earliest deadline, because a late batch
// leaves its commands, each of which then continues with its own deadline.
func (a *allowedCalls) add(cmd *op.Command, deadline time.Time, finished chan<- struct{}) (b *allowedBatch, place int) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if b = a.open; b == nil || len(b.List) == wire.MaxBatch {
		b = &allowedBatch{finished: make([]chan<- struct{}, 0, a.last)}
		b.List, b.Done = make([]op.Command, 0, a.last), b
		a.open = b
	}
	if !deadline.IsZero() && (b.Deadline.IsZero() || deadline.Before(b.Deadline)) {
		b.Deadline = deadline
	}
	b.List, b.finished = append(b.List, *cmd), append(b.finished, finished)
	return b, len(b.List) - 1
}

// close stops a batch from accepting commands.
func (a *allowedCalls) close(b *allowedBatch) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.open == b {
		a.open, a.last = nil, len(b.List)
	}
}

// Finished implements op.Finisher.
func (b *allowedBatch) Finished(places []uint32) {
	for _, place := range places {
		b.finished[place] <- struct{}{}
	}
}
