package figures

import (
	"fmt"
	"math/rand/v2"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/internal/sys/wake"
)

// A Load is the work that all systems of a comparison do.
type Load struct {
	Name    string
	Callers int
	// WarmUp is the number of requests that each system gets before the first round. In a fixed time, the slowest
	// system would get the fewest, and be measured while it is still cold.
	WarmUp int
	// Linger is the time after a turn in which the servers still start work for it, such as deleting expired keys.
	Linger time.Duration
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
	Rounds int // the minimum
	Turn   time.Duration
	// Watch is called before each turn, and the function that it returns afterwards. That function
	// returns an error if the turn must not count. See [WatchMachine].
	Watch func() (verdict func() error)
}

const (
	// attempts is how often a turn is tried on a disturbed machine.
	attempts = 5
	// steadyError is the relative standard error at which a ratio needs no more rounds. Two such ratios
	// differ by more than a fifth in about one case of a thousand.
	steadyError = 0.04
	// No round is added once a load has taken the time of this many turns for each contender.
	patience = 10
	// settleTurns limits the wait for background work. A checkpoint on three nodes can take several turns.
	settleTurns = 5
)

// Compare warms up each contender, and then gives it a turn in each round. The order is reversed after each round.
// Rounds are added until all ratios are steady, or the load has used up its time. Compare returns the first error
// of a step, or the verdict on a turn that was disturbed in every attempt.
func (m Meter) Compare(load Load, contenders ...Contender) (Comparison, error) {
	result := Comparison{Load: load}
	var order []int
	for i, c := range contenders {
		if err := m.WarmUp(load, c); err != nil {
			return Comparison{}, fmt.Errorf("%s on %s: %w", load.Name, c.System, err)
		}
		result.Series = append(result.Series, Series{System: c.System})
		order = append(order, i)
	}
	deadline := time.Now().Add(patience * m.Turn * time.Duration(len(contenders)))
	for round := 0; round < m.Rounds || (!result.steady() && time.Now().Before(deadline)); round++ {
		for _, i := range order {
			turn, err := m.runUndisturbed(load, contenders[i])
			if err != nil {
				return Comparison{}, fmt.Errorf("%s on %s: %w", load.Name, contenders[i].System, err)
			}
			result.Series[i].Turns = append(result.Series[i].Turns, turn)
		}
		slices.Reverse(order)
	}
	return result, nil
}

func (m Meter) runUndisturbed(load Load, c Contender) (Turn, error) {
	var disturbed error
	for range attempts {
		verdict := m.Watch()
		turn, err := m.run(load, c)
		if err != nil {
			return Turn{}, err
		}
		if disturbed = verdict(); disturbed == nil {
			return turn, nil
		}
	}
	return Turn{}, fmt.Errorf("%d turns in a row were disturbed: %w", attempts, disturbed)
}

// WarmUp lets the callers make the load's first requests between them, rounded up to the same number for each caller.
func (m Meter) WarmUp(load Load, c Contender) error {
	_, err := drive(load.Callers, c.Step, func(made int) bool { return made*load.Callers < load.WarmUp })
	m.settle(load, c)
	return err
}

// run runs one turn, in which each caller makes one request after another, and at least one. The first error ends the turn.
//
// A checkpoint slows the callers if it begins early in a turn, but runs mostly after the turn if it begins late. So that
// it costs about the same in both cases, the work after the turn extends its time, as if all processors had shared it.
func (m Meter) run(load Load, c Contender) (Turn, error) {
	cpuBefore := c.CPU()
	var nodesBefore []time.Duration
	for _, node := range c.Nodes {
		nodesBefore = append(nodesBefore, node())
	}
	began := time.Now()
	var over atomic.Bool
	timer := time.AfterFunc(m.Turn, func() { over.Store(true) })
	defer timer.Stop()
	operations, err := drive(load.Callers, c.Step, func(made int) bool { return made == 0 || !over.Load() })
	if err != nil {
		return Turn{}, err
	}
	elapsed, cpuAtEnd := time.Since(began), c.CPU()
	cpuAfter := m.settle(load, c)
	deferred := (cpuAfter - cpuAtEnd) / time.Duration(runtime.NumCPU())
	turn := Turn{Operations: operations, Elapsed: elapsed + deferred, CPU: cpuAfter - cpuBefore}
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

// settle waits until the servers are quiet, and returns their CPU time. So the work
// that a system leaves behind, such as a compaction, counts as its own, and does not slow the next system.
func (m Meter) settle(load Load, c Contender) time.Duration {
	const interval = 6 * clockTick
	wake.After(load.Linger, nil)
	ticker := time.NewTicker(interval)
	defer ticker.Stop()
	used := c.CPU()
	for range settleTurns * m.Turn / interval {
		<-ticker.C
		before := used
		used = c.CPU()
		if used-before <= clockTick {
			break
		}
	}
	return used
}
