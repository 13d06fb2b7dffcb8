package actors

import (
	"slices"
	"sync"
	"sync/atomic"
)

// job is a unit of work for a worker. A job may end the worker's goroutine, or never return.
type job interface{ Run() }

type jobFunc func()

func (f jobFunc) Run() { f() }

// workers runs shards and slow handlers, each on its own goroutine. It reuses goroutines, because
// a new goroutine would have to grow its stack again. The type also serves as the Dispatcher of the
// shards' actors.
type workers struct {
	// idle holds the idle workers. A sync.Pool keeps each worker near the processor that has its
	// stack in cache. Because a pool may drop its items, the workers are also listed in the field
	// named all, where workers.trim finds them.
	idle   sync.Pool
	closed atomic.Bool
	mu     sync.Mutex
	all    []*worker
}

// worker is a goroutine that runs jobs. Whoever changes the worker's state from workerIdle must
// either send the worker a job or close the worker's job channel.
type worker struct {
	state atomic.Uint32
	jobs  chan job
}

const (
	workerBusy uint32 = iota
	workerIdle
	workerEnded
)

// Schedule implements pactor.Dispatcher.
func (w *workers) Schedule(f func()) { w.run(jobFunc(f)) }

// Throughput implements pactor.Dispatcher.
func (*workers) Throughput() int { return inlineCalls }

// run starts a job immediately, on an idle worker or on a new goroutine.
func (w *workers) run(j job) {
	for {
		k, found := w.idle.Get().(*worker)
		if !found {
			go w.work(j)
			return
		}
		if k.state.CompareAndSwap(workerIdle, workerBusy) {
			k.jobs <- j
			return
		}
	}
}

func (w *workers) work(j job) {
	j.Run()
	k := &worker{jobs: make(chan job, 1)}
	defer k.state.Store(workerEnded)
	w.mu.Lock()
	w.all = append(w.all, k)
	w.mu.Unlock()
	for {
		k.state.Store(workerIdle)
		if w.closed.Load() && k.state.CompareAndSwap(workerIdle, workerEnded) {
			return
		}
		w.idle.Put(k)
		if j = <-k.jobs; j == nil {
			return
		}
		j.Run()
	}
}

// trim ends the goroutines that have no job.
func (w *workers) trim() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.all = slices.DeleteFunc(w.all, func(k *worker) bool {
		if k.state.CompareAndSwap(workerIdle, workerEnded) {
			close(k.jobs)
		}
		return k.state.Load() == workerEnded
	})
}

// close ends all worker goroutines. A busy worker ends when its job has finished.
func (w *workers) close() {
	w.closed.Store(true)
	w.trim()
}
