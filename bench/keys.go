package bench

import (
	"math"
	"math/bits"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
)

// keyNames holds the names of the keys 0 to n-1. A name is a prefix followed by a decimal number.
type keyNames struct {
	prefix string
	// text is the concatenation of all names, or empty if names are built on demand. A name's
	// offset in text is computed, because a table of offsets would take more CPU cache than the
	// names themselves.
	text string
	runs []nameRun // longest names first, because they are the most common
}

// nameRun is a part of text in which all names have the same length.
type nameRun struct{ first, start, size int }

// newKeyNames builds all names in a single allocation.
func newKeyNames(prefix string, n int) keyNames {
	k := keyNames{prefix: prefix}
	var all strings.Builder
	all.Grow(n * (len(prefix) + len(strconv.Itoa(n-1))))
	for i := range n {
		number := strconv.Itoa(i)
		if size := len(prefix) + len(number); i == 0 || size > k.runs[0].size {
			k.runs = slices.Insert(k.runs, 0, nameRun{i, all.Len(), size})
		}
		all.WriteString(prefix)
		all.WriteString(number)
	}
	k.text = all.String()
	return k
}

func (k *keyNames) name(i int) string {
	for _, r := range k.runs {
		if i >= r.first {
			at := r.start + (i-r.first)*r.size
			return k.text[at : at+r.size]
		}
	}
	var text [maxPrefix + 20]byte
	return string(strconv.AppendInt(append(text[:0], k.prefix...), int64(i), 10))
}

// zipfExponent is the exponent that YCSB uses. The Zipf type in math/rand/v2 does not support
// exponents below 1.
const zipfExponent = 0.99

// picker chooses keys. It is immutable and shared by all workers.
//
// Weighted choice uses Vose's alias method ("A Linear Algorithm for Generating Random Numbers with
// a Given Distribution", 1991). The method picks a random column of a table, and then randomly
// chooses between that column's own key and the column's alias.
type picker struct {
	keys    uint64
	columns []aliased // nil if the distribution is uniform
}

// aliased is a column of the alias table. Its two fields are stored together so that they share a
// cache line.
type aliased struct {
	keep  uint32 // the probability of choosing the column's own key, in units of 1/2^32
	alias uint32
}

func newPicker(keys int, dist Dist) *picker {
	p := &picker{keys: uint64(keys)}
	if dist == Zipf && keys > 1 {
		weights := make([]float64, keys)
		for i := range weights {
			weights[i] = math.Pow(float64(i+1), -zipfExponent)
		}
		p.fill(weights)
	}
	return p
}

// fill builds the alias table. It overwrites the slice weights.
func (p *picker) fill(weights []float64) {
	n, sum := len(weights), 0.0
	for _, w := range weights {
		sum += w
	}
	p.columns = make([]aliased, n)
	var small, large []int
	for i := range weights {
		weights[i] *= float64(n) / sum
		if weights[i] < 1 {
			small = append(small, i)
		} else {
			large = append(large, i)
		}
	}
	for len(small) > 0 && len(large) > 0 {
		s, l := small[len(small)-1], large[len(large)-1]
		small = small[:len(small)-1]
		p.columns[s] = aliased{chance(weights[s]), uint32(l)}
		weights[l] -= 1 - weights[s]
		if weights[l] < 1 {
			large, small = large[:len(large)-1], append(small, l)
		}
	}
	for _, i := range append(small, large...) { // the remaining weights are 1, apart from rounding
		p.columns[i] = aliased{math.MaxUint32, uint32(i)}
	}
}

func chance(share float64) uint32 {
	return uint32(min(share*(1<<32), math.MaxUint32))
}

// pick returns a key. The random number generator must belong to the calling worker.
func (p *picker) pick(random *rand.PCG) int {
	column, rest := bits.Mul64(random.Uint64(), p.keys)
	if p.columns != nil {
		if c := p.columns[column]; uint32(rest>>32) >= c.keep {
			return int(c.alias)
		}
	}
	return int(column)
}

// keySet draws distinct keys for a round. It is a hash table with open addressing that is at most
// half full.
type keySet struct {
	slots []uint32 // key + 1, or 0 if the slot is empty
	shift uint
	n     int // the number of keys in a round
	drawn int // the number of keys drawn so far
	next  int // the next key to try if random draws keep colliding
}

func newKeySet(n int) *keySet {
	size := max(2, uint(bits.Len(uint(2*n-1))))
	return &keySet{slots: make([]uint32, 1<<size), shift: 32 - size, n: n}
}

// add inserts k, and returns false if the set already contains k.
func (s *keySet) add(k int) bool {
	key := uint32(k) + 1
	mask := uint32(len(s.slots) - 1)
	for at := key * 0x9e3779b1 >> s.shift; ; at = (at + 1) & mask { // Fibonacci hashing
		switch s.slots[at] {
		case 0:
			s.slots[at] = key
			return true
		case key:
			return false
		}
	}
}

// redraws is how many times draw tries another random key after picking a key that is already in
// the round. After that many tries, draw scans for an unused key, from a position that is chosen
// at random for each round. Without the scan, a skewed distribution would take too long to produce
// its rarest keys.
const redraws = 4

// draw returns the next key of the round. The picker must have at least s.n keys.
func (s *keySet) draw(p *picker, random *rand.PCG) int {
	if s.drawn%s.n == 0 {
		clear(s.slots)
		s.next = int(random.Uint64() % p.keys)
	}
	s.drawn++
	k := p.pick(random)
	for tries := 0; !s.add(k); tries++ {
		if tries < redraws {
			k = p.pick(random)
			continue
		}
		k, s.next = s.next, (s.next+1)%int(p.keys)
	}
	return k
}
