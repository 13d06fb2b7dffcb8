package sim_test

import (
	"math"
	"time"
)

// This file makes the nodes old. The workloads and their checks stay the same.

// ageEvery is the longest pause before the shards of an old node skip to the end of their epoch's numbers.
const ageEvery = time.Second

// beginning returns the time at which the run begins. It is later than the argument, the start of the process,
// because the engine measures time from there.
func (p plan) beginning(now time.Time) time.Time {
	// In 2038, Unix times and epochs pass 2^31, and so all numbers of the shards pass 2^63.
	late := time.Unix(math.MaxInt32, 0).Add(-stormTime / 2)
	if p.standalone != nil {
		late = time.Unix(math.MaxInt32, 0).Add(-standaloneStorm)
	}
	if p.uses(year2038) && late.After(now) {
		return late
	}
	return now.Add(time.Minute)
}

// age keeps the shards just below the limit of their numbers for the given time, so that the calls of the
// workloads cross it again and again.
func (w *world) age(length time.Duration) {
	d := newDice(w.seed, 19)
	for end := time.Now().Add(length); time.Now().Before(end); pass(d.upTo(ageEvery)) {
		for _, m := range w.machines {
			if n := m.running(); n != nil {
				n.Age(d.Uint64N(8))
			}
		}
	}
}
