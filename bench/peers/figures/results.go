package figures

import (
	"encoding/json"
	"math"
	"os"
	"slices"
	"time"
)

// These are the most common systems. The name of every deployment of Quern begins with "Quern, ".
const (
	Postgres = "PostgreSQL"
	OneNode  = "Quern, one node"
	Leader   = "Quern, three nodes, leader"
	Spread   = "Quern, three nodes, spread"
	// Empty shows what a protocol costs by itself. It is not a peer.
	Empty = "an empty handler"
)

// NotDurable ends the name of a system that stores nothing.
const NotDurable = ", not durable"

// Setup is what all figures of a part have in common.
type Setup struct {
	Commit, Machine string
	Rounds          int
	Turn            time.Duration
}

// A Part has the results of one table.
type Part struct {
	Name     string // of the table's block in the manual
	Setup    Setup
	Versions []string // of the other systems, such as "Redis 7.0.15"
	// Runs has the same comparisons for each run. Each run has started new servers.
	Runs [][]Comparison
}

// A Comparison has the results of one load. Ratios are relative to the first series.
type Comparison struct {
	Load   Load
	Series []Series
}

// A Series has one system's turn in each round.
type Series struct {
	System string
	Turns  []Turn
}

// A Turn is the work that a system did at a stretch.
type Turn struct {
	Operations   int64
	Elapsed, CPU time.Duration
	Busiest      time.Duration // the CPU time of the busiest node; zero unless the contender has Nodes
}

// Save writes the part to a file.
func (p Part) Save(path string) error {
	content, err := json.MarshalIndent(p, "", "\t")
	if err != nil {
		return err
	}
	return os.WriteFile(path, content, 0o644)
}

// Saved reads a part. It returns false if the file is missing or incomplete, or has another setup.
func Saved(path string, setup Setup) (p Part, ok bool) {
	content, err := os.ReadFile(path)
	if err != nil || json.Unmarshal(content, &p) != nil || p.Setup != setup {
		return Part{}, false
	}
	return p, true
}

// total adds up the turns. Work that comes in bursts, such as checkpoints, would be missing from a median.
func (s Series) total() (sum Turn) {
	for _, t := range s.Turns {
		sum.Operations += t.Operations
		sum.Elapsed += t.Elapsed
		sum.CPU += t.CPU
		sum.Busiest += t.Busiest
	}
	return sum
}

// rate returns the operations per second.
func (t Turn) rate() float64 { return float64(t.Operations) / t.Elapsed.Seconds() }

// each returns one operation's share of a time, in microseconds.
func (t Turn) each(cpu time.Duration) float64 {
	return float64(cpu.Microseconds()) / float64(t.Operations)
}

// ratio returns the rate of a series, relative to the first series.
func (c Comparison) ratio(series int) float64 {
	return c.Series[series].total().rate() / c.Series[0].total().rate()
}

// pull returns the fraction by which a round raises the rate of the series, to a first approximation.
func (s Series) pull(round int) float64 {
	t, sum := s.Turns[round], s.total()
	return float64(t.Operations)/float64(sum.Operations) - t.Elapsed.Seconds()/sum.Elapsed.Seconds()
}

// steady reports whether the standard error of each ratio is at most steadyError. A round that was slow for all
// systems does not add to that error.
func (c Comparison) steady() bool {
	first := c.Series[0]
	rounds := float64(len(first.Turns))
	for _, s := range c.Series[1:] {
		var squares float64
		for round := range s.Turns {
			pull := s.pull(round) - first.pull(round)
			squares += pull * pull
		}
		if rounds < 2 || math.Sqrt(squares*rounds/(rounds-1)) > steadyError {
			return false
		}
	}
	return true
}

// pooled returns a comparison with the turns of all runs.
func (p Part) pooled(comparison int) Comparison {
	pool := p.Runs[0][comparison]
	pool.Series = slices.Clone(pool.Series)
	for _, run := range p.Runs[1:] {
		for i, s := range run[comparison].Series {
			pool.Series[i].Turns = slices.Concat(pool.Series[i].Turns, s.Turns)
		}
	}
	return pool
}

// gap returns the whole percent by which a ratio in one run exceeds that in another.
func (p Part) gap(comparison, series int) float64 {
	var ratios []float64
	for _, run := range p.Runs {
		ratios = append(ratios, run[comparison].ratio(series))
	}
	return math.Round(100 * (slices.Max(ratios)/slices.Min(ratios) - 1))
}

func median(values []float64) float64 {
	sorted := slices.Sorted(slices.Values(values))
	return (sorted[(len(sorted)-1)/2] + sorted[len(sorted)/2]) / 2
}
