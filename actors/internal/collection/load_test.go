package collection

import (
	"fmt"
	"testing"

	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
)

// TestOvertakenReadIsNotCached changes an entry after a snapshot has read it from the store, but before
// the snapshot can cache it.
func TestOvertakenReadIsNotCached(t *testing.T) {
	t.Parallel()
	for name, limit := range map[string]int64{"the change is cached": 1 << 20, "the change is evicted": 0} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := newWorld(t, 0)
			open := func(readOnly bool) (*Tx, kind.Table) {
				tx := w.grain.Fork(t.Context(), readOnly)
				table, _ := tx.Table(aTable)
				return tx, table
			}
			put := func(keys int, value string) {
				tx, table := open(false)
				for i := range keys {
					if err := table.Put(fmt.Append(nil, i), []byte(value)); err != nil {
						t.Fatal(err)
					}
				}
				tx.Apply(w.grain)
				w.commit()
				w.commit()
			}
			put(20*pageEntries, "old")
			store := faultstore.Wrap(w.Store)
			w.Store = store
			store.OnRead(func(read faultstore.Read) error {
				store.OnRead(nil)
				err := read.Do()
				w.shard.Cache.SetLimit(limit)
				put(1, "new")
				return err
			})
			for _, want := range []string{"old", "new"} {
				_, table := open(true)
				if got, _, err := table.Get([]byte("0")); string(got) != want || err != nil {
					t.Errorf("read %q, %v; want %q", got, err, want)
				}
			}
		})
	}
}
