package telemetry

import (
	"cmp"
	"math"
	"slices"
	"strings"
	"time"
)

// MaxTop is the maximum number of keys that [TopKeys.Top] returns.
const MaxTop = 50

const (
	// usualDecay is the default of TopKeys.decay.
	usualDecay = 10 * time.Second
	// capacity is the number of keys that are tracked.
	capacity = 256
	// minSamples is the number of samples that a key needs to count as frequent. A key with fewer
	// samples may be in the table only by chance.
	minSamples = 4
)

type keyID struct{ kind, key string }

// TopKeys finds the keys with the highest sums of exponentially decaying weights.
//
// It uses the Space-Saving algorithm (Metwally, Agrawal and El Abbadi, ICDT 2005). If the table is
// full, a new key replaces the key with the lowest sum and inherits that sum, so no sum is ever
// too low. The inherited amount is remembered as the maximum error.
//
// All times that are passed to the methods of a TopKeys must be measured from the same origin.
type TopKeys struct {
	// decay is the time in which a weight falls to 1/e of its value. The first Add replaces 0 with usualDecay.
	decay time.Duration
	index map[keyID]int // the position of each key in the slice keys
	keys  []countedKey
	total float64
	// Instead of decaying all stored weights, Add scales new weights up. The field "scaled" is the
	// time at which the scale factor is 1.
	scaled time.Duration
	began  time.Duration // time of the first Add
}

type countedKey struct {
	id                keyID
	weight, inherited float64
	samples           int // up to minSamples
}

// KeyRate is a key and the weight per second that was recently added to that key.
type KeyRate struct {
	Kind, Key string
	Rate      float64
}

// Add adds weight to a key.
func (t *TopKeys) Add(kind, key string, weight float64, now time.Duration) {
	if t.index == nil {
		t.index = make(map[keyID]int)
		t.decay = cmp.Or(t.decay, usualDecay)
		t.began = now
		t.scaled = now
	}
	if now-t.scaled > 100*t.decay {
		t.rescale(now)
	}
	weight *= t.scale(now)
	t.total += weight
	at, known := t.index[keyID{kind, key}]
	switch {
	case known:
	case len(t.keys) < capacity:
		at = len(t.keys)
		t.keys = append(t.keys, countedKey{})
	default:
		for i := range t.keys {
			if t.keys[i].weight < t.keys[at].weight {
				at = i
			}
		}
		delete(t.index, t.keys[at].id)
		t.keys[at].inherited, t.keys[at].samples = t.keys[at].weight, 0
	}
	k := &t.keys[at]
	if !known {
		k.id = keyID{kind, strings.Clone(key)} // key may be a slice of a much larger string
		t.index[k.id] = at
	}
	k.weight += weight
	k.samples = min(k.samples+1, minSamples)
}

// Rate returns the weight per second that was recently added to all keys together.
func (t *TopKeys) Rate(now time.Duration) float64 { return t.rate(t.total, now) }

// kindRates returns the sum of the tracked keys' rates for each kind, however small it is.
func (t *TopKeys) kindRates(now time.Duration) map[string]float64 {
	rates := make(map[string]float64)
	for _, k := range t.keys {
		rates[k.id.kind] += t.rate(k.weight-k.inherited, now)
	}
	return rates
}

// Top returns up to [MaxTop] keys in descending order of their rates. It omits keys with a
// negligible rate and keys that may be in the table only by chance.
func (t *TopKeys) Top(now time.Duration) (top []KeyRate) {
	for i := range t.keys {
		k := &t.keys[i]
		rate := t.rate(k.weight-k.inherited, now)
		if rate >= 0.01 && (k.inherited < k.weight/2 || k.samples >= minSamples) {
			top = append(top, KeyRate{k.id.kind, k.id.key, rate})
		}
	}
	slices.SortFunc(top, func(a, b KeyRate) int {
		return cmp.Or(cmp.Compare(b.Rate, a.Rate), cmp.Compare(a.Key, b.Key), cmp.Compare(a.Kind, b.Kind))
	})
	return top[:min(len(top), MaxTop)]
}

// scale returns the factor for a weight that is added now.
func (t *TopKeys) scale(now time.Duration) float64 {
	return math.Exp(float64(now-t.scaled) / float64(t.decay))
}

// rescale resets the factor to 1 so that the weights do not overflow.
func (t *TopKeys) rescale(now time.Duration) {
	by := 1 / t.scale(now)
	t.total *= by
	for i := range t.keys {
		t.keys[i].weight *= by
		t.keys[i].inherited *= by
	}
	t.scaled = now
}

// rate converts a sum of scaled weights to a weight per second.
func (t *TopKeys) rate(sum float64, now time.Duration) float64 {
	if t.index == nil {
		return 0
	}
	span := t.decay.Seconds() * (1 - math.Exp(-float64(now-t.began)/float64(t.decay)))
	return sum / t.scale(now) / max(span, 1)
}
