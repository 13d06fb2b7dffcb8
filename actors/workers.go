package actors

import "sync"

// idleWorkers is how many goroutines are kept for the next job.
const idleWorkers = 64

// job is what a worker runs. It may end the goroutine, or never return.
type job interface{ run() }

type jobFunc func()

func (f jobFunc) run() { f() }

// workers run shards and handlers that may wait, each on a goroutine of its own. Goroutines are
// used again, since the stack of a new one has to grow. It is the Dispatcher of the shards' actors.
type workers struct {
	mu     sync.Mutex
	idle   []chan job
	closed bool
}

// Schedule implements pactor.Dispatcher.
func (w *workers) Schedule(f func()) { w.run(jobFunc(f)) }

// Throughput implements pactor.Dispatcher.
func (*workers) Throughput() int { return inlineCalls }

// run begins a job at once.
func (w *workers) run(j job) {
	w.mu.Lock()
	last := len(w.idle) - 1
	if last < 0 {
		w.mu.Unlock()
		go w.work(j)
		return
	}
	next := w.idle[last]
	w.idle = w.idle[:last]
	w.mu.Unlock()
	next <- j
}

func (w *workers) work(j job) {
	next := make(chan job, 1)
	for j != nil {
		j.run()
		w.mu.Lock()
		if w.closed || len(w.idle) == idleWorkers {
			w.mu.Unlock()
			return
		}
		w.idle = append(w.idle, next)
		w.mu.Unlock()
		j = <-next
	}
}

// close ends the goroutines, each when its job has ended.
func (w *workers) close() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.closed = true
	for _, next := range w.idle {
		close(next)
	}
	w.idle = nil
}
