package replay_test

import (
	"crypto/rand"
	"fmt"
	"iter"
	"maps"
	"os"
	"runtime"
	"runtime/debug"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/internal/test/rig/replay"
)

// TestChanceRepeats checks the overlay with goroutines that use every source of chance, while the garbage collector
// and the operating system interrupt them at moments that differ between the runs.
func TestChanceRepeats(t *testing.T) {
	replay.Serve(t, func(uint64) string {
		debug.SetGCPercent(10 + os.Getpid()%50)
		digest := replay.NewDigest()
		synctest.Test(t, func(*testing.T) { gamble(digest) })
		return digest.String()
	})
	replay.Check(t, 4, func(seed uint64) string {
		digest, err := replay.Spawn[string](t, t.Name(), seed, t.Output())
		if err != nil {
			t.Fatal(err)
		}
		return digest
	})
}

func gamble(digest *replay.Digest) {
	type key struct {
		name  string
		value any
	}
	var (
		workers sync.WaitGroup
		mu      sync.Mutex
		made    int
		shared  sync.Map
	)
	pool := sync.Pool{New: func() any { made++; return new([4096]byte) }}
	ready := make(chan struct{})
	close(ready)
	for worker := range 20 {
		workers.Go(func() {
			for range 20 {
				select {
				case <-time.After(time.Second):
					pool.Put(new([4096]byte))
				case <-time.After(time.Second):
				}
				pointers, keys := make(map[*[512]byte]int), make(map[key]int)
				for i := range 50 {
					p := new([512]byte)
					pointers[p], keys[key{"k", p}] = i, i
				}
				next, stop := iter.Pull(maps.Values(pointers))
				mu.Lock()
				runtime.Gosched()
				first, _ := next()
				mu.Unlock()
				stop()
				select {
				case <-ready:
					_, _ = os.ReadFile(os.DevNull)
				case <-ready:
					shared.Store(new([512]byte), worker)
				}
				pool.Put(pool.Get())
				fmt.Fprintln(digest, worker, first, made, slices.Collect(maps.Values(keys)), rand.Text())
			}
		})
	}
	workers.Wait()
	for _, worker := range shared.Range {
		fmt.Fprintln(digest, worker)
	}
}
