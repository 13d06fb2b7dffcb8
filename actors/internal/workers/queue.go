package workers

import (
	"context"
	"sync"

	"github.com/quern-io/quern/internal/sys/wake"
)

// Queue runs functions in order of arrival, on a fixed number of goroutines. It has no bound, so its users must
// limit what they add. Its methods may be called concurrently.
type Queue struct {
	wake chan struct{} // holds one signal for each goroutine that should check the queue

	mu      sync.Mutex
	waiting []func(context.Context)
}

// Init sets the number of goroutines. It must be called first.
func (q *Queue) Init(goroutines int) { q.wake = make(chan struct{}, goroutines) }

// Start starts the goroutines in a group. They end with ctx, which they also pass to the functions.
func (q *Queue) Start(ctx context.Context, group *sync.WaitGroup) {
	for range cap(q.wake) {
		group.Go(func() {
			for Receive(ctx, q.wake) {
				q.Drain(ctx)
			}
		})
	}
}

// Add queues a function. It never blocks.
func (q *Queue) Add(f func(context.Context)) {
	q.mu.Lock()
	q.waiting = append(q.waiting, f)
	q.mu.Unlock()
	wake.Signal(q.wake)
}

// Drain runs functions on the caller's goroutine, until none is waiting.
func (q *Queue) Drain(ctx context.Context) {
	for f := q.take(); f != nil; f = q.take() {
		f(ctx)
	}
}

func (q *Queue) take() func(context.Context) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.waiting) == 0 {
		return nil
	}
	f := q.waiting[0]
	q.waiting[0] = nil
	q.waiting = q.waiting[1:]
	return f
}
