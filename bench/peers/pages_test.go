//go:build long && linux

package peers

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strconv"

	"github.com/jackc/pgx/v5"

	"github.com/quern-io/quern/bench/peers/figures"
	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/admin"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

const (
	purchases = 30_000
	pageRows  = 20

	newestLoad = "a page of 20 rows"
)

type purchase struct {
	At   int64
	Note string
}

var (
	makePurchase    = grains.Write[purchase, struct{}]("Purchase", "Make")
	purchasesByTime = grains.NewIndex[purchase, int64]("Purchase", "ByTime")
)

func purchaseKind() *grains.Kind {
	return grains.New("Purchase",
		grains.OnWrite(makePurchase, func(p *purchase, _ *grains.Turn, in purchase) (struct{}, error) {
			*p = in
			return struct{}{}, nil
		}),
		grains.OnIndex(purchasesByTime, func(p *purchase) []int64 { return []int64{p.At} }))
}

// A pageReader returns the rows of a page whose times are at most until, newest first.
type pageReader func(ctx context.Context, until int64) ([]purchase, error)

// purchaseStore is a system that has the purchases.
type purchaseStore struct {
	system

	read  pageReader
	write func(ctx context.Context, key string, p purchase) error
}

// measurePages reads pages of an index after a checkpoint, first alone and then beside writes. Purchase n has the time n, a random key,
// and a note of 200 characters. The callers decode and check each page.
func measurePages(t *trial) {
	count := t.scaled(purchases)
	stores := []purchaseStore{t.purchaseRows(t.startPostgres(), count)}
	for _, d := range t.startDeployments() {
		stores = append(stores, t.purchaseGrains(d.system, d.client, count))
	}
	store := t.startPostgres()
	data := t.TempDir()
	d := t.connect("Quern, one node on PostgreSQL", t.start(t.nodeCommand(data, "--store", store.URL()), data))
	stores = append(stores, t.purchaseGrains(d.with(store.cpu), d.client, count))
	t.execute(t.pool(store), "VACUUM ANALYZE")

	// compare replaces a share of the pages with a write, which gives a random purchase another note.
	compare := func(name string, writes float64, choose func(chance *rand.Rand) int) {
		var contenders []figures.Contender
		for _, s := range stores {
			contenders = append(contenders, s.doing(func(_ int, chance *rand.Rand) (int, error) {
				if chance.Float64() < writes {
					key, p := newPurchase(chance.IntN(count))
					return 1, s.write(t.Context(), key, p)
				}
				return 1, s.read.check(t.Context(), int64(choose(chance)))
			}))
		}
		t.compare(figures.Load{Name: name}, contenders...)
	}
	randomTime := func(chance *rand.Rand) int { return pageRows + chance.IntN(count-pageRows) }
	compare(newestLoad, 0, func(*rand.Rand) int { return count })
	compare("20 before a random time", 0, randomTime)
	compare("the same, with 5 % writes", 0.05, randomTime)
}

// check reads a page, and fails unless it has the right purchases.
func (read pageReader) check(ctx context.Context, until int64) error {
	page, err := read(ctx, until)
	if err == nil && (len(page) != pageRows || page[0].At != until || page[pageRows-1].At != until-pageRows+1) {
		return fmt.Errorf("the page until %d is wrong: %v", until, page)
	}
	return err
}

func newPurchase(i int) (key string, p purchase) {
	return strconv.FormatUint(scramble(uint64(i)), 36), purchase{At: int64(i + 1), Note: randomField() + randomField()}
}

func (t *trial) purchaseRows(server postgres, count int) purchaseStore {
	pool := t.pool(server)
	t.execute(pool, "CREATE TABLE purchases (key text PRIMARY KEY, at bigint, note text)")
	rows := pgx.CopyFromSlice(count, func(i int) ([]any, error) {
		key, p := newPurchase(i)
		return []any{key, p.At, p.Note}, nil
	})
	_, err := pool.CopyFrom(t.Context(), pgx.Identifier{"purchases"}, []string{"key", "at", "note"}, rows)
	must(t, err)
	t.execute(pool, "CREATE INDEX ON purchases (at, key)")
	t.execute(pool, "VACUUM ANALYZE purchases")
	t.execute(pool, "CHECKPOINT")
	query := fmt.Sprint("SELECT * FROM purchases WHERE at <= $1 ORDER BY at DESC, key DESC LIMIT ", pageRows)
	read := func(ctx context.Context, until int64) ([]purchase, error) {
		rows, _ := pool.Query(ctx, query, until) // CollectRows returns the error
		return pgx.CollectRows(rows, func(row pgx.CollectableRow) (p purchase, err error) {
			var key string
			err = row.Scan(&key, &p.At, &p.Note)
			return p, err
		})
	}
	write := func(ctx context.Context, key string, p purchase) error {
		_, err := pool.Exec(ctx, "UPDATE purchases SET note = $2 WHERE key = $1", key, p.Note)
		return err
	}
	return purchaseStore{server.system, read, write}
}

func (t *trial) purchaseGrains(s system, c *client.Client, count int) purchaseStore {
	write := func(ctx context.Context, key string, p purchase) error {
		_, err := makePurchase.Call(ctx, c, key, p)
		return err
	}
	t.inParallel(8*callers, count, func(i int) error {
		key, p := newPurchase(i)
		return write(t.Context(), key, p)
	})
	_, err := admin.Of(c).CompactStore(t.Context(), new(quernv1.MaintenanceServiceCompactRequest)) // begins with a checkpoint
	must(t, err)
	read := func(ctx context.Context, until int64) ([]purchase, error) {
		matches, _, err := purchasesByTime.Page(ctx, c, grains.Range[int64]{To: &until, Backward: true}, pageRows)
		page := make([]purchase, len(matches))
		for i, m := range matches {
			page[i] = *m.State
		}
		return page, err
	}
	return purchaseStore{s, read, write}
}
