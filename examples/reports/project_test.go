//go:build system || long

package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/freeport"
	"github.com/quern-io/quern/internal/test/rig/nodeproc"
	"github.com/quern-io/quern/internal/test/rig/poll"
	"github.com/quern-io/quern/internal/test/rig/testservice"
)

const patience = 3 * time.Minute

// audit records each update of a row.
const audit = `CREATE TABLE updates (old numeric, new numeric);
CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO updates VALUES (OLD.version, NEW.version); RETURN NEW; END';
CREATE TRIGGER note AFTER UPDATE ON orders FOR EACH ROW EXECUTE FUNCTION note()`

// TestKills runs two projectors during writes, and kills them and the node again and again. Then it replaces
// the node's store.
func TestKills(t *testing.T) {
	url, addr, data := testservice.Postgres(t).URL(), freeport.Addr(t), t.TempDir()
	db, err := pgx.Connect(t.Context(), url)
	must(t, err)
	defer db.Close(t.Context())
	_, err = db.Exec(t.Context(), tables+";"+audit)
	must(t, err)
	count := func(rows string) (n int) {
		must(t, db.QueryRow(t.Context(), `SELECT count(*) FROM `+rows).Scan(&n))
		return n
	}
	startNode := func() *nodeproc.Process {
		p := run(t, "orders", data, "--data", data, "--listen", addr, "--http", "127.0.0.1:0", "--shards", "16")
		_, err := p.Ready(t.Context())
		must(t, err)
		return p
	}
	node := startNode()
	projectors := []*nodeproc.Process{run(t, "projector", "", addr, url), run(t, "projector", "", addr, url)}
	defer func() {
		if t.Failed() {
			t.Logf("the node's log:\n%s\nthe projectors' errors: %q, %q", node.Stderr(), projectors[0].Stderr(), projectors[1].Stderr())
		}
	}()
	c, err := client.Dial(t.Context(), addr)
	must(t, err)
	defer c.Close()

	ctx, stop := context.WithCancel(t.Context())
	var writers sync.WaitGroup
	defer writers.Wait()
	defer stop()
	for range 4 {
		writers.Go(func() { write(ctx, c) })
	}
	for round := range 6 {
		before := count("updates")
		poll.Within(t, patience, "rows are updated", func() bool { return count("updates") > before+50 })
		if round%3 == 2 {
			node.Kill()
			node = startNode()
		}
		projectors[round%2].Kill()
		projectors[round%2] = run(t, "projector", "", addr, url)
	}
	stop()
	writers.Wait()
	awaitEqual(t, addr, db)
	if n := count("updates WHERE new < old"); n > 0 {
		t.Errorf("%d rows went back to an earlier state", n)
	}

	node.Kill()
	data = t.TempDir()
	startNode()
	for _, p := range projectors { // a client does not switch to another store
		p.Kill()
	}
	fresh, err := client.Dial(t.Context(), addr)
	must(t, err)
	defer fresh.Close()
	must(t, OrderAt(fresh, "only").Put(t.Context(), Order{Customer: "alice", Placed: time.Unix(1, 0)}))
	run(t, "projector", "", addr, url)
	awaitEqual(t, addr, db)
}

// write changes random orders until ctx ends. Its errors do not matter, because the test reads the orders.
func write(ctx context.Context, c *client.Client) {
	for ctx.Err() == nil {
		order := OrderAt(c, fmt.Sprint("o", rand.N(200)))
		switch rand.N(8) {
		case 0:
			_ = order.Put(ctx, Order{})
		case 1:
			_ = order.Remove(ctx)
		default:
			_ = order.Put(ctx, Order{fmt.Sprint("c", rand.N(9)), rand.Int64(), time.Now().Truncate(time.Millisecond), "paid"})
		}
	}
}

// awaitEqual waits until the table has exactly the node's orders.
func awaitEqual(t *testing.T, addr string, db *pgx.Conn) {
	t.Helper()
	c, err := client.Dial(t.Context(), addr)
	must(t, err)
	defer c.Close()
	var want, got string
	defer func() {
		if got != want {
			t.Logf("the table has\n%s\nthe node has\n%s", got, want)
		}
	}()
	poll.Within(t, patience, "the table equals the orders", func() bool {
		want = ""
		for m, err := range grains.All[Order](t.Context(), c, "Order", grains.Range[string]{}) {
			must(t, err)
			want += fmt.Sprintf("%s %s %d %s %d;", m.Key, m.State.Customer, m.State.Cents, m.State.Status, m.State.Placed.UnixMilli())
		}
		must(t, db.QueryRow(t.Context(), `SELECT coalesce(string_agg(concat_ws(' ', key, customer, cents, status,
			(extract(epoch FROM placed) * 1000)::bigint) || ';', '' ORDER BY key COLLATE "C"), '') FROM orders`).Scan(&got))
		return got == want && want != ""
	})
}

// TestOvertakenProjectorChangesNothing commits a page whose cursor another projector has already moved.
func TestOvertakenProjectorChangesNothing(t *testing.T) {
	db, err := pgx.Connect(t.Context(), testservice.Postgres(t).URL())
	must(t, err)
	defer db.Close(t.Context())
	_, err = db.Exec(t.Context(), tables)
	must(t, err)
	var first, second pgx.Batch
	first.Queue(`INSERT INTO orders (key) VALUES ('a')`)
	second.Queue(`DELETE FROM orders`)
	_, err = commit(t.Context(), db, &first, "", "later")
	must(t, err)
	if moved, err := commit(t.Context(), db, &second, "", "earlier"); moved || err != nil {
		t.Errorf("got %t, %v", moved, err)
	}
	must(t, db.QueryRow(t.Context(), `SELECT FROM orders, projections WHERE cursor = 'later'`).Scan())
}
