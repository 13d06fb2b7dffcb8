package figures

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// A Load is the work that all systems of a comparison do.
type Load struct {
	Table, Name string
	Callers     int
	// WarmUp is the number of requests that each system gets before the first round. In a fixed time, the slowest
	// system would get the fewest, and be measured while it is still cold.
	WarmUp int
}

// A Step makes one request for a caller, and returns the number of operations in it. Callers are counted from 0,
// and run concurrently.
type Step func(caller int, chance *rand.Rand) (int, error)

// A Contender is one system under a load.
type Contender struct {
	System string
	// CPU returns the CPU time that the system's servers have used so far.
	CPU func() time.Duration
	// Nodes, if set, has such a function for each server that would have its own machine.
	Nodes []func() time.Duration
	Step  Step
}

// A Meter runs comparisons.
type Meter struct {
	Rounds int
	Turn   time.Duration
	// Watch is called before each turn, and the function that it returns afterwards. That function
	// returns an error if the turn must not count. See [WatchMachine].
	Watch func() (verdict func() error)
}

// attempts is how often a turn is tried on a disturbed machine.
const attempts = 5

// Compare warms up each contender, and then gives it a turn in each round. The order is reversed after
// each round. Compare returns the first error of a step, or the verdict on a turn that was disturbed in every attempt.
func (m Meter) Compare(load Load, contenders ...Contender) (Comparison, error) {
	result := Comparison{Load: load}
	var order []int
	for i, c := range contenders {
		if err := m.WarmUp(load.Callers, load.WarmUp, c); err != nil {
			return Comparison{}, fmt.Errorf("%s on %s: %w", load.Name, c.System, err)
		}
		result.Series = append(result.Series, Series{System: c.System})
		order = append(order, i)
	}
	for range m.Rounds {
		for _, i := range order {
			turn, err := m.runUndisturbed(load.Callers, contenders[i])
			if err != nil {
				return Comparison{}, fmt.Errorf("%s on %s: %w", load.Name, contenders[i].System, err)
			}
			result.Series[i].Turns = append(result.Series[i].Turns, turn)
		}
		slices.Reverse(order)
	}
	return result, nil
}

func (m Meter) runUndisturbed(callers int, c Contender) (Turn, error) {
	var disturbed error
	for range attempts {
		verdict := m.Watch()
		turn, err := m.Run(callers, c)
		if err != nil {
			return Turn{}, err
		}
		if disturbed = verdict(); disturbed == nil {
			return turn, nil
		}
	}
	return Turn{}, fmt.Errorf("%d turns in a row were disturbed: %w", attempts, disturbed)
}

// WarmUp lets the callers make a number of requests between them, rounded up to the same number for each caller.
func (m Meter) WarmUp(callers, requests int, c Contender) error {
	_, err := drive(callers, c.Step, func(made int) bool { return made*callers < requests })
	m.settle(c)
	return err
}

// Run runs one turn, in which each caller makes one request after another, and at least one. The first error ends the turn.
func (m Meter) Run(callers int, c Contender) (Turn, error) {
	cpuBefore := c.CPU()
	var nodesBefore []time.Duration
	for _, node := range c.Nodes {
		nodesBefore = append(nodesBefore, node())
	}
	began := time.Now()
	var over atomic.Bool
	timer := time.AfterFunc(m.Turn, func() { over.Store(true) })
	defer timer.Stop()
	operations, err := drive(callers, c.Step, func(made int) bool { return made == 0 || !over.Load() })
	if err != nil {
		return Turn{}, err
	}
	turn := Turn{Operations: operations, Elapsed: time.Since(began)}
	turn.CPU = m.settle(c) - cpuBefore
	for i, node := range c.Nodes {
		turn.Busiest = max(turn.Busiest, node()-nodesBefore[i])
	}
	return turn, nil
}

// drive lets each caller make requests while more accepts the number that the caller has made, and until the
// first error. It returns the number of operations.
func drive(callers int, step Step, more func(made int) bool) (int64, error) {
	var (
		failed     atomic.Bool
		operations atomic.Int64
		all        sync.WaitGroup
	)
	failures := make(chan error, callers)
	for caller := range callers {
		all.Go(func() {
			chance := rand.New(rand.NewPCG(rand.Uint64(), rand.Uint64()))
			done := 0
			for made := 0; more(made) && !failed.Load(); made++ {
				n, err := step(caller, chance)
				if err != nil {
					failed.Store(true)
					failures <- err
					return
				}
				done += n
			}
			operations.Add(int64(done))
		})
	}
	all.Wait()
	if failed.Load() {
		return 0, <-failures
	}
	return operations.Load(), nil
}

// settle waits for at most the length of a turn until the servers are quiet, and returns their CPU time. So the work
// that a system leaves behind, such as a compaction, counts as its own, and does not slow the next system.
func (m Meter) settle(c Contender) time.Duration {
	const interval = 6 * clockTick
	ticker := time.NewTicker(interval)
	defer ticker.Stop()
	used := c.CPU()
	for range m.Turn / interval {
		<-ticker.C
		before := used
		used = c.CPU()
		if used-before <= clockTick {
			break
		}
	}
	return used
}
