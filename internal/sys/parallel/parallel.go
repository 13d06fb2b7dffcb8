// Package parallel spreads the iterations of a loop over idle processors.
//
// The package does not measure how busy the processors are. Instead, each worker that finds an iteration to run
// starts two more workers. The Go scheduler moves those to other processors only if these have nothing else to
// do. On a busy machine, the caller therefore runs the whole loop, and nobody waits for the others.
package parallel

import (
	"math/rand/v2"
	"runtime"
	"sync/atomic"
	"time"
)

const (
	// MaxWorkers is the maximum number of goroutines that run one loop.
	MaxWorkers = 16
	// minWork is the least work that is worth waking a thread.
	minWork = 50 * time.Microsecond
	// minProcessors is the least GOMAXPROCS at which loops are spread. With two processors, the rest of a
	// node keeps the second one busy.
	minProcessors = 3
)

// Enabled reports whether any loop may be spread.
func Enabled() bool { return runtime.GOMAXPROCS(0) >= minProcessors || Randomized() }

var randomized atomic.Bool

// Randomize is for tests, in which no loop may be worth spreading. While it is on, all loops of the
// process use a random number of workers, which interleave even on one processor. It returns the previous setting.
func Randomize(on bool) (was bool) { return randomized.Swap(on) }

// Randomized reports whether [Randomize] is on.
func Randomized() bool { return randomized.Load() }

// A Loop is a loop with independent iterations that runs again and again. It chooses the number of workers
// from the duration of its previous run. A Loop is not safe for concurrent use.
type Loop struct {
	// Body runs iteration i. Concurrent calls have different values of worker, which is less than MaxWorkers.
	Body func(worker, i int)
	// Go runs a function on another goroutine. If it is nil, each worker is a new goroutine.
	Go func(func())

	cost time.Duration // the mean duration of an iteration
}

// Run calls Body once for each number below n, and returns when all calls have returned. It reports whether
// several workers took part, which shows that processors were idle.
func (l *Loop) Run(n int) (spread bool) {
	if n < 2 || !Enabled() {
		l.runHere(n)
		return false
	}
	limit := l.workers(n)
	if limit < 2 {
		began := time.Now()
		l.runHere(n)
		l.cost = time.Since(began) / time.Duration(n)
		return false
	}
	r := &run{body: l.Body, start: l.Go, n: int64(n), limit: int64(limit), done: make(chan struct{})}
	r.work()
	<-r.done
	l.cost = time.Duration(r.took.Load() / r.n)
	return r.joined.Load() > 1
}

func (l *Loop) runHere(n int) {
	for i := range n {
		l.Body(0, i)
	}
}

// workers returns the number of workers that n iterations are worth.
func (l *Loop) workers(n int) int {
	if Randomized() {
		return 1 + rand.IntN(min(n, MaxWorkers))
	}
	worth := int(time.Duration(n) * l.cost / minWork)
	return min(worth, n, MaxWorkers, runtime.GOMAXPROCS(0))
}

// run is one run of a loop. It is never reused, because a worker may begin after the run has ended.
type run struct {
	body     func(worker, i int)
	start    func(func())
	n, limit int64

	requested atomic.Int64 // calls of addWorker
	joined    atomic.Int64 // workers that have found an iteration
	claimed   atomic.Int64 // calls of claim
	took      atomic.Int64 // the total duration of the finished iterations
	finished  atomic.Int64 // iterations; done is closed when this reaches n
	done      chan struct{}
}

// addWorker starts a worker, unless the run has reached its limit, which includes the caller of Run.
func (r *run) addWorker() {
	if r.requested.Add(1) >= r.limit {
		return
	}
	if r.start != nil {
		r.start(r.work)
	} else {
		go r.work()
	}
}

// claim returns the next iteration, or at least n if none remains.
func (r *run) claim() int64 { return r.claimed.Add(1) - 1 }

func (r *run) work() {
	i := r.claim()
	if i >= r.n {
		return
	}
	worker := int(r.joined.Add(1)) - 1
	r.addWorker()
	r.addWorker()

	began := time.Now()
	count := int64(0)
	for ; i < r.n; i = r.claim() {
		if Randomized() && rand.IntN(2) == 0 {
			runtime.Gosched()
		}
		r.body(worker, int(i))
		count++
	}
	r.took.Add(int64(time.Since(began)))
	if r.finished.Add(count) == r.n {
		close(r.done)
	}
}
