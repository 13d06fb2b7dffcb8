package memory_test

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/internal/test/rig/seeds"
	"github.com/quern-io/quern/internal/test/rig/tier"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/memory"
)

// states returns all records of a shard.
func states(t *testing.T, s *memory.Store, shard uint32) map[string]string {
	t.Helper()
	all := make(map[string]string)
	if err := s.Scan(t.Context(), shard, nil, nil, func(key, value []byte) bool { all[string(key)] = string(value); return true }); err != nil {
		t.Fatal(err)
	}
	return all
}

// TestCopy checks that a copy made during commits equals the shard's final state, including values
// that are larger than a chunk.
func TestCopy(t *testing.T) {
	t.Parallel()
	for seed := range seeds.Each(t, tier.Size(50, 500)) {
		rng := rand.New(rand.NewPCG(seed, 1))
		from, to := memory.New(2), memory.New(2)
		raise(t, from, 7)
		write := func(n int) {
			b := storage.Batch{Shard: 1, Epoch: 7, Time: int64(1000 + n)}
			for range n {
				b.Records = append(b.Records, storage.Record{
					Key: fmt.Append(nil, rng.IntN(60)), Value: bytes.Repeat([]byte{byte(rng.IntN(256))}, rng.IntN(300)), Delete: rng.IntN(3) == 0,
				})
			}
			if v := from.Commit(t.Context(), []storage.Batch{b}); v[0].Status != storage.Done {
				t.Fatal(v)
			}
		}
		write(rng.IntN(100))
		move := [16]byte{byte(seed), 1}
		c := from.Copy(1, move)
		for frozen := false; ; {
			p, remaining := c.Next(1+rng.IntN(200), frozen)
			if p.Last != (frozen && remaining == 0) {
				t.Fatalf("seed %d: %d are left, last %t", seed, remaining, p.Last)
			}
			if err := to.Receive(1, p); err != nil {
				t.Fatal(err)
			}
			if p.Last {
				break
			}
			if frozen = frozen || rng.IntN(30) == 0; !frozen {
				write(rng.IntN(5))
			}
		}
		raise(t, to, 8)
		if _, ok := to.Install(1, [16]byte{9}); ok {
			t.Fatal("another move installed the copy")
		}
		clock, ok := to.Install(1, move)
		if want := states(t, from, 1); !ok || clock < 1000 || !maps.Equal(states(t, to, 1), want) {
			t.Fatalf("seed %d: installed %t at %d: %v, want %v", seed, ok, clock, states(t, to, 1), want)
		}
		if to.Written(1) != 8 {
			t.Errorf("written under %d", to.Written(1))
		}
	}
}

func raise(t *testing.T, s *memory.Store, epoch uint64) {
	t.Helper()
	if r, err := s.Raise(t.Context(), []storage.Raise{{Shard: 1, Epoch: epoch}}); err != nil || !r[0].OK {
		t.Fatal(r, err)
	}
}

// TestPartsOfCopies checks that a copy is installed only if all of its chunks arrived in order and
// in time.
func TestPartsOfCopies(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := memory.New(2)
		chunk := func(move byte, number uint32, last bool, want error) {
			t.Helper()
			p := memory.Chunk{Move: [16]byte{move}, Number: number, Last: last, Records: []storage.Record{{Key: []byte{byte(number)}}}}
			if err := s.Receive(1, p); !errors.Is(err, want) {
				t.Errorf("chunk %d of %d: %v, want %v", number, move, err, want)
			}
		}
		installs := func(move byte, want bool) {
			t.Helper()
			if _, ok := s.Install(1, [16]byte{move}); ok != want {
				t.Errorf("%d was installed: %t", move, ok)
			}
		}
		chunk(1, 1, true, memory.ErrChunk)
		chunk(1, 0, false, nil)
		installs(1, false)
		chunk(1, 2, true, memory.ErrChunk)
		chunk(2, 1, true, memory.ErrChunk)
		chunk(1, 1, true, nil)
		chunk(1, 2, true, memory.ErrChunk)
		chunk(2, 0, false, nil) // starts the next move
		installs(1, false)
		chunk(2, 1, true, nil)
		installs(2, true)
		installs(2, false)
		if n := len(states(t, s, 1)); n != 2 {
			t.Errorf("%d records", n)
		}
		chunk(3, 0, true, nil)
		time.Sleep(2 * time.Minute)
		installs(3, false)
		chunk(4, 0, true, nil) // install the last copy, so that no timer outlives the test
		installs(4, true)
		if err := s.Receive(2, memory.Chunk{}); !errors.Is(err, memory.ErrShard) {
			t.Error(err)
		}
	})
}
