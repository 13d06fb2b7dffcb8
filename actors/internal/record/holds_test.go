package record_test

import (
	"bytes"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/internal/kind"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
)

func TestADecisionCommitsOnlyItsOwnHolds(t *testing.T) {
	t.Parallel()
	d := &storev1.Decision{Attempt: 7, Holds: []*storev1.DecidedHold{{Kind: "Account", Key: "ann", Number: 1}, {Kind: "Account", Key: "bob", Number: 2}}}
	for _, test := range []struct {
		attempt   uint64
		kind, key string
		number    uint64
		want      bool
	}{
		{7, "Account", "ann", 1, true},
		{7, "Account", "bob", 2, true},
		{8, "Account", "bob", 2, false},
		{7, "Account", "bob", 1, false},
		{7, "Order", "bob", 2, false},
	} {
		name := record.HoldName(test.kind, test.key, &storev1.Hold{Number: test.number})
		if got := record.Commits(d, test.attempt, name); got != test.want {
			t.Errorf("%+v: got %t", test, got)
		}
	}
}

func TestEndHold(t *testing.T) {
	t.Parallel()
	stored := func(entries, state string) []byte {
		e := record.StateHeader{Entries: []byte(entries)}
		return append(e.Append(nil), state...)
	}
	for name, test := range map[string]struct {
		before   string
		effects  *storev1.Effects
		want     []byte
		complete bool
	}{
		"read":    {"old", &storev1.Effects{}, stored("a", "old"), true},
		"write":   {"old", &storev1.Effects{Changed: true, State: []byte("new")}, stored("a", "new"), true},
		"marked":  {kind.EntriesMark + "old", &storev1.Effects{Changed: true, State: []byte("new")}, stored("a", kind.EntriesMark+"new"), true},
		"index":   {"old", &storev1.Effects{Listing: &storev1.Listing{Entries: []byte("b")}}, stored("b", "old"), true},
		"delete":  {"old", &storev1.Effects{Changed: true, Listing: &storev1.Listing{}}, nil, true},
		"message": {"old", &storev1.Effects{Messages: []*storev1.SentMessage{{}}}, stored("a", "old"), false},
		"table":   {"old", &storev1.Effects{Collections: &storev1.CollectionChanges{}}, stored("a", "old"), false},
	} {
		e := record.StateHeader{Entries: []byte("a"), Promised: []byte("b")}
		e.Hold, _ = proto.Marshal(&storev1.Hold{Number: 1, Effects: test.effects})
		held := append(e.Append(nil), test.before...)
		hold, err := record.HoldOf(held)
		if err != nil {
			t.Fatal(err)
		}
		if got := record.EndHold(held, hold.GetEffects()); !bytes.Equal(got, test.want) {
			t.Errorf("%s: a commit leaves %q, want %q", name, got, test.want)
		}
		if got := record.EndHold(held, nil); !bytes.Equal(got, stored("a", test.before)) {
			t.Errorf("%s: an abort leaves %q", name, got)
		}
		if got := record.ChangesOnlyState(hold.GetEffects()); got != test.complete {
			t.Errorf("%s: ChangesOnlyState = %t", name, got)
		}
	}
}

func TestADamagedHoldIsNotAMissingOne(t *testing.T) {
	t.Parallel()
	if hold, err := record.HoldOf([]byte("state")); hold != nil || err != nil {
		t.Errorf("without a hold: got %v, %v", hold, err)
	}
	e := record.StateHeader{Hold: []byte{0xff}}
	for _, damaged := range [][]byte{e.Append(nil), {0, 9}} {
		if _, err := record.HoldOf(damaged); err == nil {
			t.Errorf("%q was accepted", damaged)
		}
	}
}
