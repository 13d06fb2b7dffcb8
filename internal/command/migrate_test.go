package command

import (
	"strings"
	"testing"

	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// TestMigrateDuringARollout checks that only a migration that leaves no other version succeeds, whichever
// program the node runs.
func TestMigrateDuringARollout(t *testing.T) {
	for stored, want := range map[uint32]int{1: 1, 2: 0, 3: 1} {
		f := newFake()
		f.versions = []*quernv1.VersionCount{{Place: "state", Version: stored, Current: 2, Records: 1, Migrates: true}}
		if r := f.try(t, "grain", "migrate", "Account", "--wait"); r.code != want {
			t.Errorf("version %d: %v", stored, r)
		}
	}
}

func TestShowNamesTheHomeOfAHeldGrain(t *testing.T) {
	f := newFake()
	f.hold = `{"kind":"Account","key":"bob","home":"ann","shard":7,"seconds":21}`
	if r := f.try(t, "grain", "show", "Account", "bob"); !strings.Contains(r.stderr, `Account/bob for 21 s, and waits for its home, "ann" in shard 7`) {
		t.Error(r)
	}
}
