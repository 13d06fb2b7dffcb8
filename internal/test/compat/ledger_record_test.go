//go:build system && released

package compat

import (
	"context"
	"errors"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/internal/test/compat/testdata/notes/ledger"
	"github.com/quern-io/quern/internal/test/rig/nodeproc"
	"github.com/quern-io/quern/internal/test/rig/testservice"
	"github.com/quern-io/quern/keyspace"
)

// recordLedgers writes the data that checkLedgers expects, and returns the release's cursors.
func recordLedgers(t *testing.T, c *client.Client) (saved cursors) {
	t.Helper()
	requireApart(t, payer, payee)
	for _, key := range []string{payer, payee, idle, closed, erased} {
		must(t, openLedger(t, c, key))
	}
	standings(t, c, "") // waits until the indexes are ready
	var err error
	_, saved.Changes, err = changes(t, c, "")
	must(t, err)

	must(t, transfer(t.Context(), c, payer, payee, "rent"))
	_, err = ledger.Close.Call(t.Context(), c, closed, struct{}{})
	must(t, err)
	_, err = ledger.Erase.Call(t.Context(), c, erased, struct{}{})
	must(t, err)
	eventually(t, func() error {
		return errors.Join(
			compareLedger(t, c, payer, ledger.Change{Cents: -130, Memo: "rent"}),
			compareLedger(t, c, payee, ledger.Change{Cents: 130, Memo: "received"}))
	})
	_, saved.Scan = standings(t, c, "")
	checkLedgers(t, c)
	return saved
}

// requireApart fails the test unless each key is in a shard of its own.
func requireApart(t *testing.T, keys ...string) {
	t.Helper()
	seen := make(map[uint32]string)
	for _, key := range keys {
		shard := keyspace.Shard(key, shards)
		if other, ok := seen[shard]; ok {
			t.Fatalf("%s and %s are both in shard %d", other, key, shard)
		}
		seen[shard] = key
	}
}

// TestRecordTypes writes types.json.
func TestRecordTypes(t *testing.T) {
	t.Setenv("QUERN_TYPES", "record")
	run(t, writer, "types", recorded.path("types.json"))
}

// TestRecordHolds writes holds-embedded.tar.gz and holds-postgres.sql.
func TestRecordHolds(t *testing.T) {
	t.Setenv("SHIFTED_CLOCK", ahead)
	data := filepath.Join(t.TempDir(), "data")
	killWithHolds(t, startWriter(t, data, "released"))
	recorded.pack(t, data, "holds-embedded.tar.gz")

	url := testservice.Postgres(t).URL()
	node := startWriter(t, t.TempDir(), "released", "--store", url)
	heat(t, url, dial(t, ready(t, node).GRPC))
	killWithHolds(t, node)
	dump := dumpSchema(t, url)
	if !strings.Contains(string(dump), "INSERT INTO quern.hot ") {
		t.Fatal("the table hot is empty")
	}
	recorded.write(t, "holds-postgres.sql", dump)
}

// killWithHolds kills a node in the middle of the two transfers that checkHolds expects.
func killWithHolds(t *testing.T, node *nodeproc.Process) {
	t.Helper()
	keys := []string{decidedFrom, decidedTo, undecidedFrom, undecidedTo}
	requireApart(t, keys...)
	addr := ready(t, node).GRPC
	c := dial(t, addr)
	for _, key := range keys {
		must(t, openLedger(t, c, key))
	}
	standings(t, c, "") // waits until the indexes are ready

	ctx, cancel := context.WithTimeout(t.Context(), patience)
	var blocked sync.WaitGroup
	defer blocked.Wait()
	defer cancel()
	defer node.Kill()
	// start makes a call on a connection of its own, and returns once the handler blocks its shard.
	start := func(memo string, call func(*client.Client) error) <-chan error {
		own, done := dial(t, addr), make(chan error, 1)
		blocked.Go(func() { done <- call(own) })
		must(t, node.Until(ctx, func() bool { return strings.Contains(node.Stderr(), memo) }))
		return done
	}
	// A home runs its handler once the hold is durable. The first home waits there until the shard of
	// its hold is jammed, so that it decides but cannot end the hold.
	decided := start(ledger.Await, func(c *client.Client) error {
		return transfer(ctx, c, decidedFrom, decidedTo, ledger.Await)
	})
	start(ledger.Jam, func(c *client.Client) error {
		_, err := ledger.Add.Call(ctx, c, "{"+decidedTo+"}neighbor", ledger.Change{Memo: ledger.Jam})
		return err
	})
	must(t, <-decided)
	start(ledger.Stall, func(c *client.Client) error {
		return transfer(ctx, c, undecidedFrom, undecidedTo, ledger.Stall)
	})
}

// heat opens a snapshot that lasts until the test ends, waits until the node has begun to use the table hot,
// and then writes the counter that checkHot expects.
func heat(t *testing.T, url string, c *client.Client) {
	t.Helper()
	conn, err := pgconn.Connect(t.Context(), url)
	must(t, err)
	t.Cleanup(func() { _ = conn.Close(context.Background()) })
	_, err = conn.Exec(t.Context(), "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1").ReadAll()
	must(t, err)
	eventually(t, func() error {
		for range hotWrites {
			_, err := c.Counter("warm").Add(t.Context(), 1)
			must(t, err)
		}
		rows := execute(t, url, "SELECT FROM quern.states WHERE tableoid <> 'quern.states'::regclass")[0].CommandTag.RowsAffected()
		if rows == 0 {
			return errors.New("the node does not use the table hot")
		}
		return nil
	})
	for range hotWrites {
		_, err := c.Counter(hotKey).Add(t.Context(), 1)
		must(t, err)
	}
}
