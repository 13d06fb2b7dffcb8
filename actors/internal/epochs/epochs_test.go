package epochs

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/quern-io/quern/internal/test/rig/seeds"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// TestEpochsRiseInAnySequence runs random sequences of backups, restores, imports and restarts on
// three stores. Some of the stores start with an epoch far ahead of the clock, because an earlier
// release could leave a store in that condition.
func TestEpochsRiseInAnySequence(t *testing.T) {
	t.Parallel()
	type copied struct {
		epoch uint64
		at    time.Time
	}
	for seed := range seeds.Each(t, 500) {
		random := rand.New(rand.NewPCG(seed, 0))
		now := time.Unix(1_800_000_000, 0)
		copies := []copied{{clockEpoch(now), now}} // backups and exports
		var stores [3]uint64
		var highest uint64 // the highest epoch ever used
		for i := range stores {
			stores[i] = clockEpoch(now) + random.Uint64N(100)*day
			highest = max(highest, stores[i])
		}
		for step := range 100 {
			pauses := [...]time.Duration{time.Second, time.Second, time.Minute, 30 * time.Hour, 60 * 24 * time.Hour}
			now = now.Add(pauses[random.IntN(len(pauses))])
			store, from := &stores[random.IntN(len(stores))], copies[random.IntN(len(copies))]
			switch random.IntN(4) {
			case 0:
				copies = append(copies, copied{*store, now})
			case 1:
				*store = max(*store, clockEpoch(now)) + 1
			case 2:
				*store = Beyond(from.epoch, from.at, now) + 1
				if *store <= highest {
					t.Fatalf("seed %d, step %d: a restore serves under epoch %d after %d was used", seed, step, *store, highest)
				}
				now = now.Add(ReviveDelay)
			case 3:
				if err := CheckExport(&quernv1.TransferServiceImportRequest{Epoch: from.epoch}, *store, now); err != nil {
					t.Fatalf("seed %d, step %d: %v", seed, step, err)
				}
				q, before := &quernv1.TransferServiceImportRequest{Epoch: from.epoch, AtMs: from.at.UnixMilli()}, *store
				*store = ForImport(q, before, true, now)
				if again := ForImport(q, *store, true, now); *store <= from.epoch || *store < before || again != *store {
					t.Fatalf("seed %d, step %d: importing epoch %d moves %d to %d, and then to %d", seed, step, from.epoch, before, *store, again)
				}
			}
			highest = max(highest, *store)
		}
	}
}

// TestEpochAboveTheCeiling repeatedly restores a backup whose epoch is above the ceiling. An
// earlier release could write such a backup.
func TestEpochAboveTheCeiling(t *testing.T) {
	t.Parallel()
	made := time.Unix(1_800_000_000, 0)
	for _, backup := range []uint64{ceiling(made) + 5*day, 1<<31 - 1} {
		last := backup
		for _, age := range []time.Duration{0, ReviveDelay, time.Hour, 6 * 24 * time.Hour, 90 * 24 * time.Hour} {
			epoch := Beyond(backup, made, made.Add(age))
			if epoch <= last {
				t.Errorf("backup with epoch %d, restored after %v: epoch %d follows %d", backup, age, epoch, last)
			}
			last = epoch + 1
		}
	}
}

// TestImportIntoMemory checks that an import does not needlessly move the epoch of an in-memory
// store ahead of the clock, because such a store starts from the clock again after a restart.
func TestImportIntoMemory(t *testing.T) {
	t.Parallel()
	now := time.Unix(1_800_000_000, 0)
	q := &quernv1.TransferServiceImportRequest{Epoch: clockEpoch(now) - 50, AtMs: now.UnixMilli()}
	for current, want := range map[uint64]uint64{q.GetEpoch() - 10: q.GetEpoch() + 1, q.GetEpoch() + 10: q.GetEpoch() + 10} {
		if got := ForImport(q, current, false, now); got != want {
			t.Errorf("epoch %d becomes %d, want %d", current, got, want)
		}
	}
}
