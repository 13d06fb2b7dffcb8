//go:build system

package compat

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/paging"
	"github.com/quern-io/quern/internal/test/compat/testdata/notes/gazette"
	"github.com/quern-io/quern/internal/test/compat/testdata/notes/ledger"
	"github.com/quern-io/quern/internal/test/compat/testdata/notes/notebook"
)

// cursors holds the cursors that a release has returned.
type cursors struct {
	// Changes follows the opening of all ledgers. Since then, the transfer has changed two, one was
	// closed, and one was erased.
	Changes grains.Cursor `json:"changes"`
	// Scan follows the first match of ledger.ByStanding.
	Scan grains.Cursor `json:"scan"`
}

// These are the keys of the ledgers. The first two are in different shards.
const payer, payee, idle, closed, erased = "payer", "payee", "idle", "closed", "erased"

// opened returns the first state of a ledger.
func opened(owner string) ledger.Ledger {
	return ledger.Ledger{Owner: owner, Cents: 100, Grade: 3, Opened: time.Date(2020, 2, 29, 12, 0, 0, 0, time.UTC)}
}

// openLedger opens a ledger with an idempotency key.
func openLedger(t *testing.T, c *client.Client, key string) error {
	t.Helper()
	_, err := ledger.Open.IdempotencyKey("open").Call(t.Context(), c, key, opened("owner of "+key))
	return err
}

// transfer moves 130 cents from one ledger to another, in a transaction whose home is the first. The
// memo is also the idempotency key.
func transfer(ctx context.Context, c *client.Client, from, to, memo string) error {
	txn := handles.NewTxn(c, from).IdempotencyKey(memo)
	left := ledger.Add.In(txn, from, ledger.Change{Cents: -130, Memo: memo})
	reached := ledger.Add.In(txn, to, ledger.Change{Cents: 130, Memo: "received"})
	if err := txn.Commit(ctx); err != nil {
		return err
	}
	a, errLeft := left.Value()
	b, errReached := reached.Value()
	if a != -30 || b != 230 {
		return fmt.Errorf("the transfer has returned the balances %d and %d, want -30 and 230", a, b)
	}
	return errors.Join(errLeft, errReached)
}

// standings returns the keys and balances that follow a cursor in the index ByStanding, and the cursor
// of the first match.
func standings(t *testing.T, c *client.Client, after grains.Cursor) (all []string, first grains.Cursor) {
	t.Helper()
	eventually(t, func() error {
		all = nil
		for m, err := range ledger.ByStanding.Scan(t.Context(), c, grains.Range[ledger.Standing]{After: after}) {
			if errors.Is(err, failure.IndexNotReady) {
				return err
			}
			must(t, err)
			if all == nil {
				first = m.Cursor
			}
			all = append(all, fmt.Sprint(m.Key, " ", m.State.Cents))
		}
		return nil
	})
	return all, first
}

// changes follows the ledgers from a cursor until it has caught up. It returns the changed keys with
// their balances in order, and the last cursor.
func changes(t *testing.T, c *client.Client, after grains.Cursor) (all []string, last grains.Cursor, err error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	latest := make(map[string]string)
	for page, err := range grains.Changes[ledger.Ledger](ctx, c, "Ledger", after) {
		if err != nil {
			return nil, "", err
		}
		for _, change := range page.Changes {
			latest[change.Key] = "deleted"
			if change.State != nil {
				latest[change.Key] = fmt.Sprint(change.State.Cents)
			}
		}
		last = page.Cursor
		if page.CaughtUp {
			break
		}
	}
	for key, balance := range latest {
		all = append(all, key+" "+balance)
	}
	slices.Sort(all)
	return all, last, nil
}

func wantStrings(t *testing.T, what string, got []string, want ...string) {
	t.Helper()
	if !slices.Equal(got, want) {
		t.Errorf("%s:\n got %q\nwant %q", what, got, want)
	}
}

// compareLedger returns an error unless a ledger has been opened, and has had exactly one change, or none
// if the change is zero.
func compareLedger(t *testing.T, c *client.Client, key string, change ledger.Change) error {
	t.Helper()
	want := ledger.Contents{Ledger: opened("owner of " + key)}
	if change.Cents != 0 {
		want.Cents += change.Cents
		want.Receipts = 1
		want.Lines = []string{fmt.Sprint(change.Memo, " ", change.Cents, " TYPE_INT64")}
	}
	got, err := ledger.Get.Call(t.Context(), c, key, struct{}{})
	must(t, err)
	if !reflect.DeepEqual(got, want) {
		return fmt.Errorf("the ledger %s has %+v, want %+v", key, got, want)
	}
	return nil
}

// checkLedgers checks the stored results, the states and the indexes of the ledgers. It changes nothing.
func checkLedgers(t *testing.T, c *client.Client) {
	t.Helper()
	must(t, transfer(t.Context(), c, payer, payee, "rent"))
	if err := openLedger(t, c, erased); !errors.Is(err, failure.Purged) {
		t.Errorf("the retry of a call to the erased ledger returned %v, want PURGED", err)
	}
	must(t, compareLedger(t, c, payer, ledger.Change{Cents: -130, Memo: "rent"}))
	must(t, compareLedger(t, c, payee, ledger.Change{Cents: 130, Memo: "received"}))
	must(t, compareLedger(t, c, idle, ledger.Change{}))

	all, _ := standings(t, c, "")
	wantStrings(t, "the index", all, "idle 100", "payee 230", "payer -30")
	var owned []string
	for m, err := range ledger.ByOwner.Find(t.Context(), c, "owner of idle") {
		must(t, err)
		owned = append(owned, m.Key)
	}
	wantStrings(t, "the ledgers of one owner", owned, idle)

	all, _, err := changes(t, c, "")
	must(t, err)
	all = slices.DeleteFunc(all, func(change string) bool { return change == "closed deleted" || change == "erased deleted" })
	wantStrings(t, "the changes from the beginning", all, "idle 100", "payee 230", "payer -30")
}

// renewed gives a recorded cursor of changes the current time, because a node refuses it after a week.
func renewed(t *testing.T, cursor grains.Cursor) grains.Cursor {
	t.Helper()
	of := paging.Cursors{Query: paging.Fingerprint("Ledger", kind.Changes)}
	position, store, err := of.Decode(string(cursor))
	must(t, err)
	of.Store = store
	_, timeBytes := binary.Varint(position)
	return grains.Cursor(of.Encode(append(binary.AppendVarint(nil, time.Now().UnixMilli()), position[timeBytes:]...)))
}

// resume checks that the release's cursors continue where they have stopped.
func (c *conversation) resume(t *testing.T, addr string) {
	t.Helper()
	if !c.release.hasLedgers() {
		return
	}
	node := dial(t, addr)
	rest, _ := standings(t, node, c.Cursors.Scan)
	wantStrings(t, "the index after the cursor", rest, "payee 230", "payer -30")
	changed, _, err := changes(t, node, renewed(t, c.Cursors.Changes))
	must(t, err)
	wantStrings(t, "the changes after the cursor", changed, "closed deleted", "erased deleted", "payee 230", "payer -30")
}

// refuseCursor checks that a restored or imported copy of the data refuses the release's cursor of changes.
func (c *conversation) refuseCursor(t *testing.T, addr string) {
	t.Helper()
	if !c.release.hasLedgers() {
		return
	}
	changed, _, err := changes(t, dial(t, addr), c.Cursors.Changes)
	if !errors.Is(err, failure.CursorAhead) {
		t.Errorf("the cursor of another history has returned %q and %v, want CURSOR_AHEAD", changed, err)
	}
}

// TestFileOfTypes checks that a program's test still passes with the file that a release has written.
func TestFileOfTypes(t *testing.T) {
	eachRelease(t, ledgerReleases(t), func(t *testing.T, r release) {
		t.Helper()
		file := filepath.Join(t.TempDir(), "types.json")
		must(t, os.WriteFile(file, r.read(t, "types.json"), 0o600))
		grainstest.CheckTypes(t, file, append(notebook.Kinds(true), gazette.Kind(true), ledger.Kind(true))...)
	})
}
