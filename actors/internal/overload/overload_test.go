package overload

import (
	"log/slog"
	"math"
	"runtime"
	"slices"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

const tick = 100 * time.Millisecond

func newNode() *Node {
	n := new(Node)
	unknown := func() time.Duration { return 0 }
	n.Init(Config{Kinds: 2, CPUTime: unknown, Name: strconv.Itoa, Go: func(f func()) { go f() }, Log: slog.New(slog.DiscardHandler)})
	return n
}

func TestCost(t *testing.T) {
	t.Parallel()
	type runs struct {
		n      int
		took   time.Duration
		weight float64
		slow   bool
	}
	for name, c := range map[string]struct {
		runs   []runs
		costly bool
	}{
		"many long runs":            {[]runs{{30, 4 * time.Millisecond, 1, false}}, true},
		"too little time in all":    {[]runs{{20, 4 * time.Millisecond, 1, false}}, false},
		"one run that blocked":      {[]runs{{1, time.Second, 1, false}}, true},
		"one interrupted run":       {[]runs{{1, 120 * time.Millisecond, 1, false}}, false},
		"interrupted samples":       {[]runs{{400, time.Microsecond, 5000, false}, {4, 20 * time.Millisecond, 5000, false}}, false},
		"a rare method beside many": {[]runs{{100, 4 * time.Millisecond, 1, false}, {200, time.Microsecond, 5000, false}}, false},
		"one long run in a hundred": {[]runs{{990, time.Microsecond, 1, false}, {10, 100 * time.Millisecond, 1, false}}, true},
		"slow handlers that wait":   {[]runs{{100, time.Second, 1, true}}, false},
	} {
		n := newNode()
		for _, r := range c.runs {
			for range r.n {
				n.Ran(1, r.took, r.weight, r.slow)
			}
		}
		if n.Costly(1) != c.costly || n.Active() != c.costly || n.Costly(0) {
			t.Errorf("%s: the costs are %v and %v", name, n.Cost(0), n.Cost(1))
		}
		for range 100 {
			n.Tick()
		}
		if n.Active() {
			t.Errorf("%s: the kind is still costly after 100 ticks", name)
		}
	}
}

// TestCostWithInterruptions lets one sample in fifty take 90 ms, as a container's quota does.
func TestCostWithInterruptions(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		usual  time.Duration
		usage  float64
		costly bool
	}{
		"a cheap handler is throttled":     {30 * time.Microsecond, 0.1, false},
		"a costly handler is throttled":    {200 * time.Microsecond, 0.1, true},
		"the long runs use the processors": {30 * time.Microsecond, 1, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			n, began := newNode(), time.Now()
			n.cfg.CPUTime = func() time.Duration {
				return time.Duration(c.usage * float64(runtime.GOMAXPROCS(0)) * float64(time.Since(began)))
			}
			for range 30 {
				for range 49 {
					n.Ran(1, c.usual, 10, false)
				}
				n.Ran(1, 90*time.Millisecond, 10, false)
				time.Sleep(tick)
				n.Tick()
			}
			if n.Costly(1) != c.costly {
				t.Errorf("%s: the cost is %v", name, n.Cost(1))
			}
		})
	}
}

// A caller is a Call whose caller leaves at a given time.
type caller struct {
	now           *time.Duration
	since, leaves time.Duration
	shed          bool
}

func (c *caller) Gone() bool { return *c.now >= c.leaves }
func (c *caller) Shed()      { c.shed = true }

// A server has one queue, and takes 4 ms for a call and 20 ms for its commit.
type server struct {
	node  *Node
	queue Queue[*caller]
	now   time.Duration
}

func newServer() *server {
	s := &server{node: newNode(), now: time.Hour}
	s.queue.Init(s.node, Calls)
	return s
}

func (s *server) add(timeout time.Duration, tells bool) *caller {
	c := &caller{now: &s.now, since: s.now, leaves: s.now + timeout}
	var deadline time.Duration
	if tells {
		deadline = c.leaves
	}
	if s.queue.Refuses(s.now, deadline) {
		c.Shed()
	} else {
		s.queue.Add(c, 0, s.now, deadline)
	}
	return c
}

// run calls arrive every 4 ms. It returns the share of the capacity that was answered in time.
func (s *server) run(lasts time.Duration, arrive func()) float64 {
	const took, commit = 4 * time.Millisecond, 20 * time.Millisecond
	answered := 0
	for range lasts / took {
		arrive()
		c, found := s.queue.Next(s.now)
		s.now += took
		if found && s.now+commit < c.leaves {
			answered++
		}
		if s.now%tick == 0 {
			s.node.Tick()
			s.queue.Sweep(s.now)
		}
	}
	return float64(answered) / float64(lasts/took)
}

func TestOverloadKeepsTheCapacity(t *testing.T) {
	t.Parallel()
	for _, factor := range []float64{1.05, 3, 10} {
		for _, timeout := range []time.Duration{300 * time.Millisecond, time.Second} {
			for _, tells := range []bool{true, false} {
				s, due := newServer(), 0.0
				share := s.run(40*time.Second, func() {
					for due += factor; due >= 1; due-- {
						s.add(timeout, tells)
					}
				})
				if share < 0.9 {
					t.Errorf("at %v times the capacity, with a timeout of %v that is known (%t), the share is %.2f", factor, timeout, tells, share)
				}
				s.run(20*time.Second, func() {})
				if queued := s.node.queued.Load(); queued != 0 || s.node.Report() != nil {
					t.Errorf("in the end, %d calls are queued, and the report is %v", queued, s.node.Report())
				}
			}
		}
	}
}

func TestShortTimeoutsCauseNoRefusalsForOthers(t *testing.T) {
	t.Parallel()
	for name, others := range map[string]func(s *server, cycle int){
		"a canceled batch": func(s *server, cycle int) {
			for i := 0; cycle == 0 && i < 1000; i++ {
				s.add(300*time.Millisecond, false)
			}
		},
		"a few who hang up": func(s *server, cycle int) {
			if cycle%20 == 0 {
				s.add(50*time.Millisecond, false)
			}
		},
		"a few of the burst": func(s *server, cycle int) {
			if cycle%20 == 0 && s.queue.Len() > 0 {
				c := &caller{now: &s.now}
				s.queue.Add(c, 0, time.Hour, 0)
			}
		},
		"many with short deadlines": func(s *server, _ int) { s.add(50*time.Millisecond, true) },
	} {
		s, cycle := newServer(), 0
		var burst []*caller
		for range 1000 {
			burst = append(burst, s.add(time.Hour, false), s.add(10*time.Second, true))
		}
		s.run(9*time.Second, func() {
			others(s, cycle)
			cycle++
		})
		if at := slices.IndexFunc(burst, func(c *caller) bool { return c.shed }); at >= 0 {
			t.Errorf("beside %s, the call %d of a burst was shed", name, at)
		}
	}
}

func TestFloodIsRefusedOnArrival(t *testing.T) {
	t.Parallel()
	for _, tells := range []bool{true, false} {
		s := newServer()
		var arrived, refused int
		flood := func() {
			for range 10 {
				arrived++
				if s.add(time.Second, tells).shed {
					refused++
				}
			}
		}
		s.run(3*time.Second, flood)
		arrived, refused = 0, 0
		s.run(5*time.Second, func() {
			flood()
			if s.queue.Refuses(s.now, s.now+time.Minute) {
				t.Fatal("a call with a distant deadline was refused")
			}
		})
		if refused < arrived*2/3 {
			t.Errorf("with a known deadline (%t), only %d of %d calls were refused on arrival", tells, refused, arrived)
		}
	}
}

func TestCallThatQueuesAgainKeepsItsPlace(t *testing.T) {
	t.Parallel()
	s := newServer()
	s.node.numbers.Store(math.MaxUint32 - 2)
	var callers []*caller
	var numbers []Number
	for range 5 {
		c := &caller{now: &s.now, leaves: math.MaxInt64}
		callers = append(callers, c)
		numbers = append(numbers, s.queue.Add(c, 0, s.now, 0))
	}
	for range 3 {
		s.queue.Next(s.now)
	}
	for _, i := range []int{2, 0, 1} {
		s.queue.Add(callers[i], numbers[i], s.now, 0)
	}
	if !slices.EqualFunc(s.queue.entries, callers, func(e entry[*caller], c *caller) bool { return e.call == c }) {
		t.Errorf("the calls with the numbers %v are out of order", numbers)
	}
}

func TestClassesGetEqualTime(t *testing.T) {
	t.Parallel()
	var s Scheduler
	s.Init(func(func()) {})
	took := [classes]time.Duration{Calls: 4 * time.Millisecond, Messages: 50 * time.Millisecond, Tasks: 100 * time.Microsecond}
	var used [classes]time.Duration
	now := time.Unix(0, 0)
	run := func(lasts time.Duration) {
		for end := now.Add(lasts); now.Before(end); {
			class, _, _ := s.pick(now)
			s.Add(class, nil)
			used[class] += took[class]
			now = now.Add(took[class])
		}
	}
	s.Add(Calls, nil)
	s.Add(Tasks, nil)
	run(time.Second)
	s.Add(Messages, nil) // it gets no credit for the first second
	clear(used[:])
	run(time.Second)
	if slices.Max(used[:])-slices.Min(used[:]) > 60*time.Millisecond {
		t.Errorf("the classes have had %v", used)
	}
}

func TestDispatcherYieldsToHandlersThatHaveNotRunYet(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var s Scheduler
		s.Init(nil)
		s.yield()
		for _, planned := range []time.Duration{0, 4 * Quantum} {
			time.Sleep(time.Microsecond)
			s.planned.Add(int64(planned))
			if yielded := s.yield().Equal(s.yielded); yielded != (planned > 0) {
				t.Errorf("with handlers of %v ahead, the dispatcher has yielded: %t", planned, yielded)
			}
		}
	})
}

func TestJobsThatBlockDelayNoOthers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		n, began := newNode(), time.Now()
		var jobs sync.WaitGroup
		for i := range 1000 {
			jobs.Add(1)
			n.Scheduler.Add(Class(i%int(classes)), func() {
				defer jobs.Done()
				time.Sleep(time.Second)
			})
		}
		jobs.Wait()
		if took := time.Since(began); took != time.Second {
			t.Errorf("the jobs took %v", took)
		}
	})
}
