package command

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/handles"
	engine "github.com/quern-io/quern/internal/node"
	"github.com/quern-io/quern/internal/transfer/keyfile"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// exportFile exports all keys of a node and returns the name of the file.
func exportFile(t *testing.T, n *quern.Node) string {
	t.Helper()
	file := writeFile(t, "keys", "")
	command(t, 0, n, "export", file)
	return file
}

// emptyExport returns the name of an export file that has the given epoch and contains no keys.
func emptyExport(t *testing.T, epoch int64) string {
	t.Helper()
	head := keyfile.Header{Epoch: uint64(epoch), Time: time.Now()}
	return writeFile(t, "keys", string(keyfile.AppendEnd(keyfile.AppendHeader(nil, head), head, 0)))
}

// newToken acquires and releases a lock, and returns the fencing token.
func newToken(t *testing.T, n *quern.Node) uint64 {
	t.Helper()
	lease, err := n.Lock("l").Acquire(t.Context(), handles.LockOptions{TTL: time.Minute})
	if err != nil {
		t.Fatal(err)
	}
	if err := lease.Release(t.Context()); err != nil {
		t.Fatal(err)
	}
	return lease.Token()
}

func epochOf(t *testing.T, n *quern.Node) uint64 {
	t.Helper()
	return newToken(t, n) >> 32
}

// TestImportOfOwnExport checks that importing a store's own export does not change its epochs.
func TestImportOfOwnExport(t *testing.T) {
	t.Parallel()
	n := openPurses(t, quern.Config{DataDir: t.TempDir(), Shards: 2})
	if _, err := n.Map("m").Put(t.Context(), []byte("x"), handles.PutOptions{}); err != nil {
		t.Fatal(err)
	}
	before := epochOf(t, n)
	for range 2 {
		command(t, 0, n, "import", exportFile(t, n))
	}
	if after := epochOf(t, n); after != before {
		t.Errorf("the epoch moved from %d to %d", before, after)
	}
}

// TestImportsBetweenStores checks that tokens keep increasing when a free lock moves back and
// forth between stores, and that the epochs do not drift far ahead of the clock.
func TestImportsBetweenStores(t *testing.T) {
	t.Parallel()
	from := openPurses(t, quern.Config{DataDir: t.TempDir(), Shards: 2})
	to := openPurses(t, quern.Config{DataDir: t.TempDir(), Shards: 2})
	for range 4 {
		newToken(t, from)
		last, file := newToken(t, from), exportFile(t, from)
		command(t, 0, to, "import", file)
		next := newToken(t, to)
		if next <= last {
			t.Errorf("token %d follows %d", next, last)
		}
		command(t, 0, to, "import", file)
		if again := epochOf(t, to); again != next>>32 {
			t.Errorf("the repeated import moved the epoch from %d to %d", next>>32, again)
		}
		from, to = to, from
	}
	// The first import leads by a day. Each later one skips 49 minutes, into which an earlier release may have counted.
	if ahead := time.Until(time.Unix(int64(epochOf(t, from)), 0)); ahead > 27*time.Hour {
		t.Errorf("the epoch is %v ahead of this node's clock", ahead)
	}
}

// TestImportRefusesEpochs checks that importing a file with an impossible epoch changes nothing,
// whether the epoch is on the file's first or last line.
func TestImportRefusesEpochs(t *testing.T) {
	t.Parallel()
	n := openPurses(t, quern.Config{DataDir: t.TempDir(), Shards: 2})
	before := epochOf(t, n)
	const lines = `{"quern_export":1,"epoch":"%d"}` + "\n" + `{"kind":"Purse","key":"p","state":{"Cents":1}}` + "\n" + `{"quern_export":"end","epoch":"%d"}`
	for _, epoch := range []uint64{before + 101*24*3600, before + 1000*24*3600, 1<<32 - 1, 1<<64 - 1} {
		for _, text := range []string{fmt.Sprintf(lines, epoch, 1), fmt.Sprintf(lines, 1, epoch)} {
			if said := command(t, 1, n, "import", writeFile(t, "keys", text)); !strings.Contains(said, "nothing was written") || !strings.Contains(said, "ahead of this node's clock") {
				t.Errorf("epoch %d: %s", epoch, said)
			}
		}
		q := &quernv1.TransferServiceImportRequest{Key: "l", Kind: handles.KindLock, Epoch: epoch}
		err := n.Invoke(t.Context(), &handles.Operation{Method: invoke.ImportKeys, Key: "l", Request: q, Reply: new(quernv1.TransferServiceImportResponse)})
		if err == nil || !strings.Contains(err.Error(), "ahead of this node's clock") {
			t.Errorf("epoch %d without a comparison: %v", epoch, err)
		}
	}
	if after := epochOf(t, n); after != before {
		t.Errorf("the epoch moved from %d to %d", before, after)
	}
}

// TestWayBackFromAWrongClock takes the documented steps for a store that has run with its clock a year ahead.
func TestWayBackFromAWrongClock(t *testing.T) {
	t.Parallel()
	ctx, data := t.Context(), t.TempDir()
	nextYear := func() time.Time { return time.Now().AddDate(1, 0, 0) }
	wrong, err := engine.OpenIn(ctx, engine.Config{DataDir: data, Shards: 2}, engine.Environment{TimeOfDay: nextYear})
	if err != nil {
		t.Fatal(err)
	}
	_, err = handles.NewCounter(wrong, "c").IdempotencyKey("first").Add(ctx, 5)
	if err := errors.Join(err, wrong.Close(ctx)); err != nil {
		t.Fatal(err)
	}

	old := openPurses(t, quern.Config{DataDir: data})
	if said := command(t, 1, old, "top", "--check"); !strings.Contains(said, "ahead of the node's clock") {
		t.Errorf("top says %s", said)
	}
	last := newToken(t, old)
	file := exportFile(t, old)
	fresh := openPurses(t, quern.Config{DataDir: t.TempDir(), Shards: 2})
	command(t, 1, fresh, "import", file)
	command(t, 1, fresh, "import", "--allow-future-epoch", emptyExport(t, 1<<32-2))
	command(t, 0, fresh, "import", "--allow-future-epoch", file)

	if lead := fresh.Metrics().GetOrCreateGauge("quern_shard_clock_ahead_seconds", nil).Get(); lead > 10 {
		t.Errorf("the new store is %.0f s ahead", lead)
	}
	if n, err := fresh.Counter("c").IdempotencyKey("first").Add(ctx, 5); n != 5 || err != nil {
		t.Errorf("the retry returned %d, %v", n, err)
	}
	if next := newToken(t, fresh); next <= last {
		t.Errorf("token %d follows %d", next, last)
	}
}

// TestTokensRiseOverRestores imports the highest epoch that a store accepts, and then restores an
// older backup twice in quick succession. Tokens must keep increasing.
func TestTokensRiseOverRestores(t *testing.T) {
	t.Parallel()
	n, backups := openPurses(t, quern.Config{DataDir: t.TempDir(), Shards: 2}), t.TempDir()
	if _, err := n.Backup(t.Context(), backups); err != nil {
		t.Fatal(err)
	}
	command(t, 0, n, "import", emptyExport(t, time.Now().Add(100*24*time.Hour).Unix()))
	last := newToken(t, n)
	for range 2 {
		data := t.TempDir()
		if _, err := quern.RestoreData(t.Context(), backups, data, quern.RestoreOptions{}); err != nil {
			t.Fatal(err)
		}
		restored := openPurses(t, quern.Config{DataDir: data})
		next := newToken(t, restored)
		if next <= last {
			t.Errorf("token %d follows %d", next, last)
		}
		// The restored store has the same ID as the original store. Even so, the original store
		// must not mistake an export of the restored store for an export of its own data.
		command(t, 0, n, "import", exportFile(t, restored))
		if last = newToken(t, n); last <= next {
			t.Errorf("after an import from the copy, token %d follows %d", last, next)
		}
	}
}
