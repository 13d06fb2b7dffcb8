package telemetry

import (
	"math"
	"sync/atomic"
	"time"
)

const (
	// If burstSamples samples are taken between two calls of Adapt, the probability is lowered
	// immediately.
	burstSamples = 200
	// rarest is the lowest probability with which an event is sampled.
	rarest = 1e-6
)

// Sampler selects about the same number of events per second, regardless of how many events there
// are. It selects every event while events are rare, and so does the zero Sampler.
//
// Any goroutine may call Selects and Weight. The owner of the Sampler must serialize the other
// methods.
type Sampler struct {
	// threshold is the lowest pseudorandom number that selects an event.
	threshold atomic.Uint64
	_         [56]byte // keeps the field threshold, which every event reads, apart from the fields that samples write
	// taken is the number of samples since the last call of Adapt. The field
	// "represented" is the number of events that those samples stand for.
	taken       int
	represented float64
}

// Selects reports whether the event with the given pseudorandom number is a sample.
func (s *Sampler) Selects(random uint64) bool { return random >= s.threshold.Load() }

// Weight returns the number of events that a sample currently stands for.
func (s *Sampler) Weight() float64 { return 1 / (1 - float64(s.threshold.Load())/math.Exp2(64)) }

// Took records a sample with the given weight.
func (s *Sampler) Took(weight float64) {
	s.represented += weight
	s.taken++
	if s.taken%burstSamples == 0 {
		s.SetChance(1 / weight / 4)
	}
}

// Adapt aims at the given number of samples per second. The first argument is the time since the
// last call of Adapt.
func (s *Sampler) Adapt(passed time.Duration, perSecond float64) {
	if passed > 0 {
		s.SetChance(perSecond * passed.Seconds() / max(s.represented, 1))
	}
	s.taken, s.represented = 0, 0
}

// SetChance sets the probability with which an event is sampled.
func (s *Sampler) SetChance(chance float64) {
	threshold := uint64(0)
	if chance < 1 {
		threshold = uint64((1 - max(chance, rarest)) * math.Exp2(64))
	}
	if s.threshold.Load() != threshold { // a store would invalidate the cache line on every processor
		s.threshold.Store(threshold)
	}
}
