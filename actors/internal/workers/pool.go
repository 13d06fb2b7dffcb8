// Package workers has the goroutines on which a runtime does its work outside the callers' goroutines.
package workers

import (
	"slices"
	"sync"
	"sync/atomic"
)

// Job is a unit of work for a worker. A job may end the worker's goroutine, or never return.
type Job interface{ Run() }

type jobFunc func()

func (f jobFunc) Run() { f() }

// Pool runs shards and slow handlers, each on its own goroutine. It reuses goroutines, because a new
// goroutine would have to grow its stack again. The zero value is ready to use, and the methods may be
// called concurrently.
type Pool struct {
	// idle holds the idle workers. A sync.Pool keeps each worker near the processor that has its
	// stack in cache. Because a pool may drop its items, the workers are also listed in the field
	// named all, where Trim finds them.
	idle   sync.Pool
	closed atomic.Bool
	mu     sync.Mutex
	all    []*worker
}

// worker is a goroutine that runs jobs. Whoever changes the worker's state from workerIdle must
// either send the worker a job or close the worker's job channel.
type worker struct {
	state atomic.Uint32
	jobs  chan Job
}

const (
	workerBusy uint32 = iota
	workerIdle
	workerEnded
)

// Schedule is like Run, for a function.
func (w *Pool) Schedule(f func()) { w.Run(jobFunc(f)) }

// Run starts a job immediately, on an idle worker or on a new goroutine.
func (w *Pool) Run(j Job) {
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

func (w *Pool) work(j Job) {
	j.Run()
	k := &worker{jobs: make(chan Job, 1)}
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

// Trim ends the goroutines that have no job.
func (w *Pool) Trim() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.all = slices.DeleteFunc(w.all, func(k *worker) bool {
		if k.state.CompareAndSwap(workerIdle, workerEnded) {
			close(k.jobs)
		}
		return k.state.Load() == workerEnded
	})
}

// Close ends all worker goroutines. A busy worker ends when its job has finished.
func (w *Pool) Close() {
	w.closed.Store(true)
	w.Trim()
}

// Kept returns the number of goroutines that have run a job, and are kept for further jobs.
func (w *Pool) Kept() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return len(w.all)
}
