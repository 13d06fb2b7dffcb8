package host_test

import (
	"bytes"
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/quern-io/quern/actors/internal/host"
	"github.com/quern-io/quern/internal/test/rig/seeds"
	"github.com/quern-io/quern/storage"
)

// shelves is a store in which the range of the keys that begin with the byte i has sizes[i] records.
type shelves struct {
	storage.Reader

	sizes       []int
	valueBytes  int
	failsSurvey bool
	calls       int
}

func (s *shelves) records(from []byte, yield func(key, value []byte) bool) {
	value := make([]byte, s.valueBytes) // reused, as a store may do
	for n := range s.sizes[from[0]] {
		value[0] = byte(n)
		if !yield([]byte{from[0], byte(n)}, value) {
			return
		}
	}
}

func (s *shelves) Scan(_ context.Context, _ uint32, from, _ []byte, yield func(key, value []byte) bool) error {
	s.calls++
	s.records(from, yield)
	return nil
}

func (s *shelves) Survey(_ context.Context, probes []storage.Probe, found func(probe int, key, value []byte)) error {
	s.calls++
	for i, p := range probes {
		if s.failsSurvey && i == 1 {
			return errors.New("the survey has failed")
		}
		s.records(p.From, func(key, value []byte) bool {
			found(i, key, value)
			return int(key[1])+1 < p.Limit
		})
	}
	return nil
}

// scanAll checks that a scan of each range yields its records, up to the given number.
func (s *shelves) scanAll(t *testing.T, most int) {
	t.Helper()
	ranges := host.Ranges{Store: s}
	for i := range s.sizes {
		ranges.List = append(ranges.List, storage.KeyRange{From: []byte{byte(i)}, To: []byte{byte(i + 1)}})
	}
	for i, size := range s.sizes {
		n := 0
		err := ranges.Scan(t.Context(), i, func(key, value []byte) bool {
			if !bytes.Equal(key, []byte{byte(i), byte(n)}) || len(value) != s.valueBytes || value[0] != byte(n) {
				t.Fatalf("record %d of range %d has the key %v and the value %.4x", n, i, key, value)
			}
			n++
			return n < most
		})
		if err != nil || n != min(size, most) {
			t.Fatalf("range %d has %d records, %v; want %d", i, n, err, min(size, most))
		}
	}
}

func TestRangesYieldWhatScansWould(t *testing.T) {
	t.Parallel()
	for seed := range seeds.Each(t, 50) {
		random := rand.New(rand.NewPCG(seed, 0))
		s := &shelves{valueBytes: []int{1, 100, 5000}[random.IntN(3)], failsSurvey: random.IntN(5) == 0}
		for range 100 {
			s.sizes = append(s.sizes, []int{0, 1, 1, 2, 15, 16, 17, 40}[random.IntN(8)])
		}
		s.scanAll(t, 1+random.IntN(50))
	}
}

func TestOnlyShortRangesAreSurveyed(t *testing.T) {
	t.Parallel()
	for size, want := range map[int]int{1: 6, 40: 200} {
		s := &shelves{sizes: slices.Repeat([]int{size}, 200), valueBytes: 100}
		s.scanAll(t, size+1)
		if s.calls != want {
			t.Errorf("200 ranges of %d records have taken %d calls, want %d", size, s.calls, want)
		}
	}
}
