//go:build long

package cluster

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/cluster/testdata/bank/ledger"
)

const tellers, allVaults = 4, 24

// vaults moves coins between the vaults of a bank in transactions, and follows their changes.
type vaults struct {
	bank    *bank
	stop    chan struct{} // closed to stop the tellers
	working sync.WaitGroup
	// A teller holds a read lock during each transfer, so that an audit sees the vaults at rest.
	moving sync.RWMutex

	// The copy that the follower keeps, and its cursor. Only the test's goroutine uses them.
	copied map[string]ledger.Vault
	cursor grains.Cursor

	mu      sync.Mutex // guards the fields below
	acked   map[string]ledger.Vault
	failure error
}

func (b *bank) startTellers() *vaults {
	v := &vaults{bank: b, stop: make(chan struct{}), copied: make(map[string]ledger.Vault), acked: make(map[string]ledger.Vault)}
	ctx := b.t.Context()
	b.t.Cleanup(v.working.Wait) // the tellers exit because ctx has ended
	for teller := range tellers {
		chance := rand.New(rand.NewPCG(b.chance.Uint64(), 0))
		v.working.Go(func() {
			err := v.work(ctx, teller, chance)
			v.mu.Lock()
			defer v.mu.Unlock()
			v.failure = errors.Join(v.failure, err)
		})
	}
	return v
}

// work makes transfers until the tellers are stopped or a transfer fails.
func (v *vaults) work(ctx context.Context, teller int, chance *rand.Rand) error {
	tick := time.NewTicker(payEvery)
	defer tick.Stop()
	for n := 0; ; n++ {
		select {
		case <-v.stop:
			return nil
		case <-tick.C:
		}
		two := chance.Perm(allVaults)
		id := fmt.Sprint(teller, "/", n)
		if err := v.transfer(ctx, fmt.Sprint("vault", two[0]), fmt.Sprint("vault", two[1]), id); err != nil {
			return fmt.Errorf("transfer %s: %w", id, err)
		}
	}
}

// transfer moves one coin, and retries until that is acknowledged.
func (v *vaults) transfer(ctx context.Context, from, to, id string) error {
	v.moving.RLock()
	defer v.moving.RUnlock()
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	for {
		txn := handles.NewTxn(v.bank.client, from).IdempotencyKey(id)
		ledger.Move.In(txn, from, -1)
		ledger.Move.In(txn, to, 1)
		err := txn.Commit(ctx)
		if err == nil {
			break
		}
		f, ok := errors.AsType[*failure.Error](err)
		if !ok || ctx.Err() != nil || (!f.Retryable() && f.Outcome() != failure.Unknown) {
			return err
		}
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	for key, coins := range map[string]int64{from: -1, to: 1} {
		v.acked[key] = ledger.Vault{Coins: v.acked[key].Coins + coins, Moves: v.acked[key].Moves + 1}
	}
	return nil
}

// audit pauses the tellers, and compares the index and the follower's copy with the acknowledged
// transfers. The follower resumes from the cursor of the previous audit.
func (v *vaults) audit() {
	t := v.bank.t
	t.Helper()
	v.moving.Lock()
	defer v.moving.Unlock()
	v.mu.Lock()
	defer v.mu.Unlock()
	v.bank.check(v.failure)
	if len(v.acked) == 0 {
		t.Fatal("no transfer was acknowledged")
	}

	indexed := make(map[string]ledger.Vault)
	for match, err := range ledger.ByCoins.Scan(soon(t), v.bank.client, grains.Range[int64]{}) {
		v.bank.check(err)
		indexed[match.Key] = *match.State
	}
	if !maps.Equal(indexed, v.acked) {
		t.Fatalf("the index has the vaults\n%v, want\n%v", indexed, v.acked)
	}

	for page, err := range grains.Changes[ledger.Vault](soon(t), v.bank.client, "Vault", v.cursor) {
		if err != nil {
			t.Fatalf("%v; the follower has the vaults\n%v, want\n%v", err, v.copied, v.acked)
		}
		for _, change := range page.Changes {
			delete(v.copied, change.Key)
			if change.State != nil {
				v.copied[change.Key] = *change.State
			}
		}
		v.cursor = page.Cursor
		if page.CaughtUp {
			break
		}
	}
	if !maps.Equal(v.copied, v.acked) {
		t.Fatalf("the follower has caught up with the vaults\n%v, want\n%v", v.copied, v.acked)
	}
}

// close stops the tellers and makes a last audit.
func (v *vaults) close() {
	v.bank.t.Helper()
	close(v.stop)
	v.working.Wait()
	v.audit()
}
