//go:build system || long

package embedded_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/internal/test/rig/faultfs"
	"github.com/quern-io/quern/internal/test/rig/seeds"
	"github.com/quern-io/quern/internal/test/rig/tier"
	"github.com/quern-io/quern/storage/embedded"
)

// TestFailingStates injects file errors while checkpoints run. No acknowledged commit may be lost,
// and the process must survive.
func TestFailingStates(t *testing.T) {
	t.Parallel()
	manifest := func(path string) bool { return strings.Contains(path, "MANIFEST") }
	table := func(path string) bool { return strings.HasSuffix(path, ".sst") }
	marker := func(path string) bool { return strings.Contains(path, "marker") }
	statesDir := func(path string) bool { return strings.HasSuffix(path, "/states") }
	for name, fault := range map[string]struct {
		op    string
		where func(string) bool
	}{
		"MANIFEST sync": {"sync", manifest}, "MANIFEST write": {"write", manifest}, "MANIFEST create": {"create", manifest},
		"marker create": {"create", marker}, "directory sync": {"sync", statesDir},
		"table sync": {"sync", table}, "table write": {"write", table}, "table create": {"create", table},
		"journal name": {"rename", inJournal}, "journal create": {"create", inJournal},
		"journal directory sync": {"sync", func(path string) bool { return strings.HasSuffix(path, "/journal") }},
		"journal delete":         {"remove", inJournal},
	} {
		for _, err := range []error{errDisk, syscall.ENOSPC, faultfs.ErrLost} {
			if errors.Is(err, faultfs.ErrLost) && fault.op != "sync" {
				continue
			}
			t.Run(fmt.Sprintf("%s/%v", name, err), func(t *testing.T) {
				t.Parallel()
				failingStates(t, fault.op, fault.where, err)
			})
		}
	}
}

// TestFaultStorm fails random file operations during a random workload, and cuts the power at the
// end.
func TestFaultStorm(t *testing.T) {
	t.Parallel()
	for seed := range seeds.Each(t, tier.Size(20, 60)) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			faultStorm(t, seed)
		})
	}
}

// readBeside keeps reading all shards until stop is called. A read that began before a failure
// must finish on the store's next generation, that is, after the recovery.
func readBeside(t *testing.T, s *embedded.Store) (stop func()) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	var reader sync.WaitGroup
	reader.Go(func() {
		for shard := uint32(0); ; shard = (shard + 1) % s.Info().Shards {
			last := ""
			err := s.Scan(ctx, shard, nil, nil, func(key, _ []byte) bool {
				if string(key) <= last {
					t.Errorf("shard %d: %q comes behind %q", shard, key, last)
				}
				last = string(key)
				return true
			})
			if err == nil {
				err = s.Read(ctx, shard, [][]byte{[]byte("k00"), []byte("k07")}, func(int, []byte) {})
			}
			if ctx.Err() != nil {
				return
			}
			if err != nil {
				t.Errorf("read beside faults: %v", err)
				return
			}
		}
	})
	return func() {
		cancel()
		reader.Wait()
	}
}

func faultStorm(t *testing.T, seed uint64) {
	t.Helper()
	rng := rand.New(rand.NewPCG(seed, 3))
	disk := vfs.NewCrashableMem()
	fs := newFaultFS(disk)
	o := crashOptions
	o.FS = fs
	o.RetryMin = time.Millisecond
	o.RetryMax = 4 * time.Millisecond
	s, err := embedded.Open(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	var mu sync.Mutex
	faults := rand.New(rand.NewPCG(seed, 4))
	fs.set(func(_, _ string) error {
		mu.Lock()
		defer mu.Unlock()
		if faults.IntN(60) != 0 {
			return nil
		}
		return []error{errDisk, syscall.ENOSPC, faultfs.ErrLost, faultfs.ErrShort}[faults.IntN(4)]
	})
	d := &driver{ackLog: newHistory(), rng: rng, store: s, fat: 700}
	stopReading := readBeside(t, s)
	defer stopReading()
	for range 150 {
		if err := d.step(t.Context()); err != nil {
			t.Fatalf("step: %v", err)
		}
		if err := d.settle(t.Context()); err != nil && !errors.Is(err, embedded.ErrBroken) {
			t.Fatalf("settle: %v", err)
		}
	}
	fs.set(nil)
	if err := d.settle(t.Context()); err != nil {
		t.Fatalf("settle: %v", err)
	}
	if err := verify(t.Context(), disk.CrashClone(vfs.CrashCloneCfg{}), d.ackLog, embedded.Hooks{}); err != nil {
		t.Fatal(err)
	}
	stopReading()
	if err := s.Close(t.Context()); err != nil {
		t.Fatal(err)
	}
}
