package overload

import (
	"runtime"
	"sync"
	"sync/atomic"
	"time"
)

// A Class is a sort of work. While several classes are waiting, they get equal shares of the time.
type Class uint8

// These are the classes.
const (
	Calls Class = iota
	// Messages includes reminders, and the other handlers that a shard runs without a caller who could retry.
	Messages
	Tasks
	classes
)

const (
	// Quantum is the time for which a job should keep its processor.
	Quantum = time.Millisecond
	// timeSlice is the time after which the Go scheduler preempts a goroutine.
	timeSlice = 10 * time.Millisecond
	// maxDelay is how long running handlers may keep further jobs from starting. They may never return.
	maxDelay = 500 * time.Millisecond
)

// Scheduler starts jobs only as fast as processors become free. Its methods may be called concurrently.
//
// At most one goroutine, the dispatcher, competes for a processor. When it gets one, it takes a job, starts
// the next dispatcher, and runs the job. Nothing is reserved for a job, so a job that blocks delays no other.
// Once per Quantum, the dispatcher first lets all other goroutines run.
type Scheduler struct {
	spawn    func(func())
	dispatch func() // the method run, bound once
	// planned is the estimated time of the handlers that jobs have let start since the dispatcher last yielded. A
	// slow handler runs on its own goroutine, so its job ends before that time has passed.
	planned atomic.Int64

	// These fields belong to the dispatcher.
	yielded time.Time     // when it last returned from yielding
	slice   time.Duration // how long it may go on from then without yielding

	mu          sync.Mutex // guards the fields below
	dispatching bool       // Invariant: set while a job waits.
	waiting     [classes][]func()
	// used is the time that each class has had while another was waiting. The class that was picked last is
	// charged at the next pick. A class gets no credit for the time during which it has no jobs.
	used      [classes]time.Duration
	picked    Class
	pickedAt  time.Time
	contested bool
	// running counts the running jobs that were started in the current era, except for tasks, which may block
	// for long. A new era begins when those jobs have caused a delay of maxDelay.
	running    int
	era        uint64
	processors int
	started    int // jobs since the last tick
}

// Init prepares the scheduler. The function spawn runs its argument on another goroutine, and must not block.
func (s *Scheduler) Init(spawn func(func())) {
	s.spawn = spawn
	s.dispatch = s.run
	s.processors = runtime.GOMAXPROCS(0)
}

// Add queues a job, which may block, end its goroutine or never return. The queue has no bound, so each
// shard may have only one job of each class in it.
func (s *Scheduler) Add(class Class, job func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.waiting[class]) == 0 {
		s.used[class] = max(s.used[class], s.used[s.picked])
	}
	s.waiting[class] = append(s.waiting[class], job)
	if !s.dispatching {
		s.dispatching = true
		s.spawn(s.dispatch)
	}
}

func (s *Scheduler) run() {
	class, job, era := s.pick(s.yield())
	if class != Tasks {
		defer s.ended(era)
	}
	job()
}

// yield lets the other goroutines run if that is due, and returns the time. A handler that outlasts its time
// slice loses its processor without having finished, so yield goes on for as long as such handlers use all
// processors. It can tell them from handlers that block, which let it return at once.
func (s *Scheduler) yield() time.Time {
	began := time.Now()
	elapsed, planned := began.Sub(s.yielded), time.Duration(s.planned.Load())
	if max(elapsed, planned) < s.slice && !s.occupied() {
		return began
	}
	s.planned.Store(0)
	ahead := max(planned-elapsed, 0) // the handlers that will run during the yield
	for before := began; ; before = s.yielded {
		runtime.Gosched()
		s.yielded = time.Now()
		took := s.yielded.Sub(before)
		s.slice = min(max(took-ahead, Quantum), timeSlice) // as long as the others had, so that they cannot starve the jobs
		if took < timeSlice/2 || !s.occupied() {
			return s.yielded
		}
		if s.yielded.Sub(began) >= maxDelay {
			s.beginEra()
			return s.yielded
		}
	}
}

func (s *Scheduler) occupied() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.running >= s.processors
}

func (s *Scheduler) beginEra() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.era++
	s.running = 0
}

func (s *Scheduler) ended(era uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if era == s.era {
		s.running--
	}
}

// pick takes the oldest job of the class that has had the least time, and starts the next dispatcher.
func (s *Scheduler) pick(now time.Time) (_ Class, job func(), era uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.contested {
		s.used[s.picked] += min(max(now.Sub(s.pickedAt), time.Microsecond), maxDelay)
	}
	candidates := 0
	for class := range classes {
		if len(s.waiting[class]) == 0 {
			continue
		}
		if candidates == 0 || s.used[class] < s.used[s.picked] {
			s.picked = class
		}
		candidates++
	}
	s.pickedAt = now
	s.contested = candidates > 1

	jobs := s.waiting[s.picked]
	job, jobs[0] = jobs[0], nil
	s.waiting[s.picked] = jobs[1:]
	s.started++
	if s.picked != Tasks {
		s.running++
	}
	s.dispatching = s.contested || len(jobs) > 1
	if s.dispatching {
		s.spawn(s.dispatch)
	}
	return s.picked, job, s.era
}

// tick returns the number of jobs per processor that have been started since the last tick.
func (s *Scheduler) tick() int {
	processors := runtime.GOMAXPROCS(0) // it follows the limit of a container
	s.mu.Lock()
	defer s.mu.Unlock()
	started := s.started
	s.started = 0
	s.processors = processors
	return started / processors
}
