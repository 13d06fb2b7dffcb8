//go:build system

package compat

import (
	"errors"
	"strings"
	"testing"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/compat/testdata/notes/gazette"
	"github.com/quern-io/quern/internal/test/compat/testdata/notes/ledger"
	"github.com/quern-io/quern/internal/test/compat/testdata/notes/notebook"
	"github.com/quern-io/quern/internal/test/rig/testservice"
	"github.com/quern-io/quern/internal/wire/invoke"
)

// These ledgers take part in the two transfers that a crash has interrupted. Each is in a shard of its
// own. The first transfer was acknowledged, but its hold on decidedTo has not ended. The second holds
// undecidedTo, and its home has not decided.
const decidedFrom, decidedTo, undecidedFrom, undecidedTo = "ada", "ben", "cleo", "dora"

// hotKey is a counter that was written hotWrites times during a long transaction of PostgreSQL.
const hotKey, hotWrites = "hot", 20

// TestHolds opens stores that a release has left in the middle of two transactions.
func TestHolds(t *testing.T) {
	eachRelease(t, ledgerReleases(t), func(t *testing.T, r release) {
		t.Helper()
		t.Run("embedded", func(t *testing.T) {
			t.Parallel()
			withNode(t, quern.Config{DataDir: r.unpack(t, "holds-embedded.tar.gz")}, checkHolds)
		})
		t.Run("postgres", func(t *testing.T) {
			t.Parallel()
			server := testservice.Postgres(t)
			execute(t, server.URL(), string(r.read(t, "holds-postgres.sql")))
			withNode(t, quern.Config{Store: server.URL()}, checkHolds, checkHot)
		})
	})
}

// TestHoldsOfDroppedKind checks that the holds end without their kind, and that each transaction stays whole.
func TestHoldsOfDroppedKind(t *testing.T) {
	awaitEnd := func(t *testing.T, addr string) {
		t.Helper()
		c := dial(t, addr)
		for _, key := range []string{decidedTo, undecidedTo} {
			// The read waits for the end of the hold.
			_, err := invokeJSON(t.Context(), c, invoke.GrainRead, "Ledger", key, invoke.GrainMessages, `"0-0"`)
			if !errors.Is(err, failure.UnknownKind) {
				t.Fatalf("the read has returned %v, want UNKNOWN_KIND", err)
			}
		}
	}
	eachRelease(t, ledgerReleases(t), func(t *testing.T, r release) {
		t.Helper()
		data := r.unpack(t, "holds-embedded.tar.gz")
		withNode(t, quern.Config{DataDir: data, Kinds: append(notebook.Kinds(false), gazette.Kind(false).Drops("kind Ledger"))}, awaitEnd)
		withNode(t, quern.Config{DataDir: data}, checkHolds)
	})
}

func checkHolds(t *testing.T, addr string) {
	t.Helper()
	c := dial(t, addr)
	all, _ := standings(t, c, "")
	wantStrings(t, "the index", all, "cleo 100", "dora 100", "ben 230", "ada -30")
	all, _, err := changes(t, c, "")
	must(t, err)
	wantStrings(t, "the changes", all, "ada -30", "ben 230", "cleo 100", "dora 100")
	must(t, compareLedger(t, c, undecidedFrom, ledger.Change{}))
	must(t, compareLedger(t, c, undecidedTo, ledger.Change{}))

	// The first retry gets the stored result, and the second runs the transaction.
	must(t, transfer(t.Context(), c, decidedFrom, decidedTo, ledger.Await))
	must(t, transfer(t.Context(), c, undecidedFrom, undecidedTo, ledger.Stall))
	received := ledger.Change{Cents: 130, Memo: "received"}
	eventually(t, func() error {
		return errors.Join(
			compareLedger(t, c, decidedFrom, ledger.Change{Cents: -130, Memo: ledger.Await}),
			compareLedger(t, c, decidedTo, received),
			compareLedger(t, c, undecidedFrom, ledger.Change{Cents: -130, Memo: ledger.Stall}),
			compareLedger(t, c, undecidedTo, received))
	})
}

func checkHot(t *testing.T, addr string) {
	t.Helper()
	got, err := dial(t, addr).Counter(hotKey).Get(t.Context())
	must(t, err)
	if got != hotWrites {
		t.Errorf("the counter in the table hot is %d, want %d", got, hotWrites)
	}
}

// TestRecordedTypes checks that the types that a release has recorded still protect its data.
func TestRecordedTypes(t *testing.T) {
	type renamed struct{ Owner, Balance string }
	get := grains.Read[struct{}, string]("Ledger", "Owner")
	changed := grains.New("Ledger",
		grains.OnRead(get, func(l *renamed, _ *grains.View, _ struct{}) (string, error) { return l.Owner, nil }),
		grains.Upgrade(1, func(_ *struct{ Owner string }, _ *renamed) error { return nil }))
	eachRelease(t, ledgerReleases(t), func(t *testing.T, r release) {
		t.Helper()
		node, err := quern.Open(t.Context(), quern.Config{
			DataDir: r.unpack(t, "embedded-killed.tar.gz"),
			Node:    "released",
			Kinds:   append(notebook.Kinds(false), gazette.Kind(false), changed),
		})
		if err == nil {
			closeNode(t, node)
			t.Fatal("a node has started although its state lacks the stored field Cents")
		}
		if !strings.Contains(err.Error(), "Cents") {
			t.Errorf("the error does not name the field Cents: %v", err)
		}
	})
}
