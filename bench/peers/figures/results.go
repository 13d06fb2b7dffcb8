package figures

import (
	"encoding/json"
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
)

// Setup is what all figures of a part have in common.
type Setup struct {
	Commit, Machine string
	Rounds          int
	Turn            time.Duration
}

// A Part has the results of comparisons that ran on the same servers.
type Part struct {
	Setup       Setup
	Versions    []string // of the other systems, such as "Redis 7.0.15"
	Comparisons []Comparison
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

func (t Turn) rate() float64 { return float64(t.Operations) / t.Elapsed.Seconds() }

// rate returns the median of the operations per second.
func (s Series) rate() float64 {
	var rates []float64
	for _, t := range s.Turns {
		rates = append(rates, t.rate())
	}
	return median(rates)
}

// cost returns the mean CPU time of an operation in microseconds. A median would miss work that comes in bursts.
func (s Series) cost() float64 { return s.mean(func(t Turn) time.Duration { return t.CPU }) }

// busiest returns the busiest node's share of the cost.
func (s Series) busiest() float64 { return s.mean(func(t Turn) time.Duration { return t.Busiest }) }

func (s Series) mean(cpu func(Turn) time.Duration) float64 {
	var microseconds, operations int64
	for _, t := range s.Turns {
		microseconds += cpu(t).Microseconds()
		operations += t.Operations
	}
	return float64(microseconds) / float64(operations)
}

// ratios returns the rate of each round, relative to that of another series in the same round.
func (s Series) ratios(to Series) (ratios []float64) {
	for round, t := range s.Turns {
		ratios = append(ratios, t.rate()/to.Turns[round].rate())
	}
	return ratios
}

func median(values []float64) float64 {
	sorted := slices.Sorted(slices.Values(values))
	return (sorted[(len(sorted)-1)/2] + sorted[len(sorted)/2]) / 2
}
