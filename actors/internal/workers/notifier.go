package workers

import (
	"sync"

	"github.com/quern-io/quern/internal/sys/wake"
)

// Notifier calls a function on a dedicated goroutine after each signal. All signals that arrive
// during a call are coalesced into one more call.
type Notifier struct {
	wake, stop chan struct{}
	group      sync.WaitGroup
}

// Start starts the goroutine. Earlier signals are lost.
func (n *Notifier) Start(deliver func()) {
	n.wake = make(chan struct{}, 1)
	n.stop = make(chan struct{})
	n.group.Go(func() {
		for {
			select {
			case <-n.wake:
				deliver()
			case <-n.stop:
				deliver()
				return
			}
		}
	})
}

// Signal asks for a call of the function. Any goroutine may call Signal.
func (n *Notifier) Signal() { wake.Signal(n.wake) }

// End calls the function one last time and waits for that call to return. Signal must
// not be called afterwards.
func (n *Notifier) End() {
	close(n.stop)
	n.group.Wait()
}
