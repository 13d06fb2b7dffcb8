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
				*store = max(Next(*store, now), clockEpoch(now)+1)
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

// TestNext checks that a new owner passes the numbers of an earlier release, which has issued a million a second
// without raising its epoch.
func TestNext(t *testing.T) {
	t.Parallel()
	began := time.Unix(1_800_000_000, 0)
	for _, lead := range []uint64{0, importLead, maxLead} {
		for _, age := range []uint64{1, 2 * 60 * 60, 30 * day, 99 * day, 101 * day} {
			found := clockEpoch(began) + lead
			now := began.Add(time.Duration(age) * time.Second)
			used := found + age*1_000_000>>Shift
			limit := ceiling(now)
			if found < clockEpoch(now) {
				limit = clockEpoch(now)
			}
			if next := Next(found, now); next <= used || next > limit {
				t.Errorf("lead %d, age %d: the next epoch is %d, want %d to %d", lead, age, next, used+1, limit)
			}
		}
	}
	if next := Next(clockEpoch(began), began.AddDate(100, 0, 0)); next > clockEpoch(began)+day {
		t.Errorf("a wrong clock takes the epoch to %d", next)
	}
	if next := Next(lastSkipped, began.AddDate(100, 0, 0)); next != lastSkipped+1 {
		t.Errorf("one of the last epochs is followed by %d", next)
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

// TestBeyond checks that the new epoch is higher than any epoch that the lost store can have
// reached, even if the same backup is restored twice or the backup comes from a store that was
// itself restored.
func TestBeyond(t *testing.T) {
	t.Parallel()
	const day = 24 * time.Hour
	start := time.Unix(1_800_000_000, 0)
	for _, test := range []struct {
		name string
		// The first duration is the epoch's lead over the clock at the time of the backup. The
		// second is how long the store ran after the backup.
		ahead, lived time.Duration
	}{
		{"a store that was started once", 0, time.Hour},
		{"one that was restored before", day, time.Hour},
		{"an old backup", 0, 1000 * day},
		{"a new machine, whose clock is late", 0, -day / 2},
	} {
		backup := uint64(start.Add(test.ahead).Unix())
		lost := max(backup, uint64(start.Add(test.lived).Unix())) + 100 // the lost store was restarted many times
		now := start.Add(test.lived + 200*time.Second)
		first := Beyond(backup, start, now)
		again := Beyond(backup, start, now.Add(200*time.Second))
		if first <= lost || again <= first+100 && test.lived > 0 || again >= 1<<32 {
			t.Errorf("%s: the lost one had %d, the restored %d, restored again %d", test.name, lost, first, again)
		}
	}
}
