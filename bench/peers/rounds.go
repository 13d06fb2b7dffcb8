//go:build long

package peers

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"text/tabwriter"
	"time"

	"github.com/quern-io/quern/handles"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// Contender is one system in a comparison.
type Contender struct {
	Name string
	// Run does the work for about d and returns operations per second.
	Run func(ctx context.Context, d time.Duration) (float64, error)
}

// Result holds the rates of a comparison. Rates[i][r] is the throughput of contender i in round r,
// in operations per second.
type Result struct {
	Names []string
	Rates [][]float64
}

// Spread is the minimum, median and maximum of a set of figures.
type Spread struct{ Min, Median, Max float64 }

// Compare runs the contenders in turn: one short warm-up round each, and then the given number of
// rounds of length d. Every second round runs in reverse order, so that no contender always runs
// after the same other contender.
func Compare(ctx context.Context, rounds int, d time.Duration, contenders ...Contender) (Result, error) {
	r := Result{Rates: make([][]float64, len(contenders))}
	order := make([]int, len(contenders))
	for i, c := range contenders {
		r.Names = append(r.Names, c.Name)
		order[i] = i
		if _, err := c.Run(ctx, d/4); err != nil {
			return Result{}, fmt.Errorf("peers: %s: %w", c.Name, err)
		}
	}
	for range rounds {
		for _, i := range order {
			rate, err := contenders[i].Run(ctx, d)
			if err != nil {
				return Result{}, fmt.Errorf("peers: %s: %w", contenders[i].Name, err)
			}
			r.Rates[i] = append(r.Rates[i], rate)
		}
		slices.Reverse(order)
	}
	return r, nil
}

// From returns the result without the first i contenders, so that Write compares contender i with
// the contenders that follow it.
func (r Result) From(i int) Result { return Result{Names: r.Names[i:], Rates: r.Rates[i:]} }

// Rate returns the spread of contender i's operations per second.
func (r Result) Rate(i int) Spread { return spread(r.Rates[i]) }

// Ratio returns the spread of the throughput ratio of contender i to contender j, computed for
// each round.
func (r Result) Ratio(i, j int) Spread {
	ratios := make([]float64, len(r.Rates[i]))
	for round := range ratios {
		ratios[round] = r.Rates[i][round] / r.Rates[j][round]
	}
	return spread(ratios)
}

// Write prints the rates of all contenders and the ratios of the first contender to each other
// contender.
func (r Result) Write(w io.Writer) error {
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', tabwriter.AlignRight)
	fmt.Fprint(t, "system\tops/s min\tmedian\tmax\tns/op median\tthroughput ratio of the first: min\tmedian\tmax\t\n")
	for i, name := range r.Names {
		rate := r.Rate(i)
		fmt.Fprintf(t, "%s\t%.0f\t%.0f\t%.0f\t%.0f\t", name, rate.Min, rate.Median, rate.Max, 1e9/rate.Median)
		if i > 0 {
			ratio := r.Ratio(0, i)
			fmt.Fprintf(t, "%.2f\t%.2f\t%.2f\t", ratio.Min, ratio.Median, ratio.Max)
		} else {
			fmt.Fprint(t, "\t\t\t")
		}
		fmt.Fprintln(t)
	}
	return t.Flush()
}

func spread(figures []float64) Spread {
	s := slices.Sorted(slices.Values(figures))
	if len(s) == 0 {
		return Spread{}
	}
	middle := s[len(s)/2]
	if len(s)%2 == 0 {
		middle = (s[len(s)/2-1] + s[len(s)/2]) / 2
	}
	return Spread{Min: s[0], Median: middle, Max: s[len(s)-1]}
}

// Load runs a closed loop in which each caller increments random keys, one at a time, until d has
// passed. Load returns the operations per second, or the first error.
func Load(callers int, keys []string, d time.Duration, add func(key string, delta int64) (int64, error)) (float64, error) {
	return loop(callers, d, func(chance *rand.Rand, _ int) func() (int, error) {
		return func() (int, error) {
			_, err := add(keys[chance.IntN(len(keys))], 1)
			return 1, err
		}
	})
}

// LoadBatches is like Load, but each caller sends a whole batch of operations before it waits for
// the replies. The callers are spread evenly over the given targets.
func LoadBatches(to []handles.Batcher, callers, batch int, keys []string, d time.Duration) (float64, error) {
	return loop(callers, d, func(chance *rand.Rand, caller int) func() (int, error) {
		requests, ops := make([]quernv1.CounterServiceAddRequest, batch), make([]*handles.Operation, batch)
		one := int64(1)
		for i := range ops {
			requests[i].Delta = &one
			ops[i] = &handles.Operation{Method: handles.CounterAdd, Request: &requests[i], Reply: &quernv1.CounterServiceAddResponse{}}
		}
		return func() (int, error) {
			for i, op := range ops {
				op.Key = keys[chance.IntN(len(keys))]
				requests[i].Key = op.Key
			}
			to[caller%len(to)].InvokeAll(context.Background(), ops)
			for _, op := range ops {
				if op.Err != nil {
					return 0, op.Err
				}
			}
			return batch, nil
		}
	})
}

// loop runs each caller's step function repeatedly until d has passed. A step returns the number
// of operations that it performed.
func loop(callers int, d time.Duration, caller func(chance *rand.Rand, caller int) func() (int, error)) (float64, error) {
	var (
		stop   atomic.Bool
		done   atomic.Int64
		failed = make(chan error, callers)
		all    sync.WaitGroup
	)
	timer := time.AfterFunc(d, func() { stop.Store(true) })
	defer timer.Stop()
	start := time.Now()
	for n := range callers {
		all.Go(func() {
			step := caller(rand.New(rand.NewPCG(uint64(start.UnixNano()), uint64(n))), n)
			count := 0
			for !stop.Load() {
				did, err := step()
				if err != nil {
					stop.Store(true)
					failed <- err
					return
				}
				count += did
			}
			done.Add(int64(count))
		})
	}
	all.Wait()
	elapsed := time.Since(start)
	select {
	case err := <-failed:
		return 0, err
	default:
		return float64(done.Load()) / elapsed.Seconds(), nil
	}
}

// Keys returns n keys with a common prefix.
func Keys(prefix string, n int) []string {
	keys := make([]string, n)
	for i := range keys {
		keys[i] = fmt.Sprintf("%s%d", prefix, i)
	}
	return keys
}
