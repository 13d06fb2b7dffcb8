package telemetry

import "time"

const (
	// A hold that lasts for longestHold or more is not counted. Such a hold has waited for the end of a
	// failure, which says nothing about the load.
	longestHold = time.Second
	// holdsKnownAfter is the time from the first hold until the averages no longer depend on single holds.
	holdsKnownAfter = usualDecay / 2
)

// HoldLoad describes how much transactions have recently held the grains of a node.
type HoldLoad struct {
	// Grains is the mean number of held grains.
	Grains float64
	// Most is the grain that was held longest in total, or the zero value if none stands out. Its rate is
	// its share of the time.
	Most KeyRate
}

// AddHold records a hold that has ended.
func (a *Recorder) AddHold(now time.Duration, kind, key string, lasted time.Duration) {
	if lasted >= longestHold {
		return
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.held.Add(kind, key, lasted.Seconds(), now)
}

// HoldLoad returns the averages of the recent holds.
func (a *Recorder) HoldLoad(now time.Duration) (load HoldLoad) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if now-a.held.began < holdsKnownAfter {
		return load
	}
	load.Grains = a.held.Rate(now)
	if top := a.held.Top(now); len(top) > 0 {
		load.Most = top[0]
	}
	return load
}
