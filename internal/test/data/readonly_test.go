package data_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
)

func (r *rig) setReadOnly(readOnly bool) {
	r.t.Helper()
	r.must(nil, r.SetReadOnly(r.t.Context(), readOnly))
}

// everyWrite returns a function for each path on which a write can take effect.
func everyWrite(ctx context.Context, r *rig) map[string]func() error {
	only := func(_ any, err error) error { return err }
	transaction := func(home, key string) func() error {
		return func() error {
			txn := handles.NewTxn(r, home)
			charge.In(txn, key, 1)
			return txn.Commit(ctx)
		}
	}
	return map[string]func() error{
		"a transaction outside its home": transaction(keyIn(0), keyIn(1)),
		"a transaction in its home":      transaction(keyIn(0), keyIn(0)),

		"a call":         func() error { return only(charge.Call(ctx, r, "a", 1)) },
		"a keyed call":   func() error { return only(charge.IdempotencyKey("new").Call(ctx, r, "a", 1)) },
		"a slow handler": func() error { return only(chargeSlow.Call(ctx, r, "a", 1)) },
		"a counter":      func() error { return only(handles.NewCounter(r, "c").Add(ctx, 1)) },
		"a lock": func() error {
			return only(handles.NewLock(r, "l").Grant(ctx, handles.LockOptions{Owner: "ann", TTL: time.Minute}))
		},
		"a purge": func() error {
			return only(r.Purge(ctx, &quernv1.MaintenanceServicePurgeRequest{Kind: "Order", Key: "gone"}))
		},
		"an import": func() error {
			in := &quernv1.TransferServiceImportRequest{Key: "i", Kind: "Order", Keys: []*quernv1.KeyRecord{{Key: "i"}}, StatesOnly: true}
			return r.Invoke(ctx, &handles.Operation{Method: invoke.ImportKeys, Key: "i", Request: in, Reply: new(quernv1.TransferServiceImportResponse)})
		},
	}
}

// TestReadOnlyRefusesEveryWrite also tries each write as the first call after a restart.
func TestReadOnlyRefusesEveryWrite(t *testing.T) {
	t.Parallel()
	bubble.Run(t, withShards(2), func(t *testing.T, r *rig) {
		r.Deploy(chargedOrders())
		r.setReadOnly(true)
		for name, write := range everyWrite(t.Context(), r) {
			warm := write()
			r.Deploy(chargedOrders())
			if cold := write(); !errors.Is(warm, failure.ReadOnly) || !errors.Is(cold, failure.ReadOnly) {
				t.Errorf("%s: got %v, and after a restart %v", name, warm, cold)
			}
		}
		r.setReadOnly(false)
		for name, write := range everyWrite(t.Context(), r) {
			if err := write(); err != nil {
				t.Errorf("%s, once writable: %v", name, err)
			}
		}
	})
}

func TestReadOnlyServesReadsAndDelaysMessages(t *testing.T) {
	t.Parallel()
	bubble.Run(t, withShards(2), func(t *testing.T, r *rig) {
		ctx := t.Context()
		r.Deploy(chargedOrders())
		r.set("a", order{City: "Oslo"})
		r.must(charge.IdempotencyKey("first").Call(ctx, r, "a", 5))
		r.must(chargeLater.Call(ctx, r, "a", 100))
		r.setReadOnly(true)
		bubble.Pass(2 * time.Hour)
		r.wantCents("a", 5)
		r.wantIn("Oslo", "a")
		if got, err := charge.IdempotencyKey("first").Call(ctx, r, "a", 5); got != 5 || err != nil {
			t.Errorf("a retry got %d, %v; want its stored result", got, err)
		}
		read := &quernv1.GrainCommand{Kind: "Order", Key: "a", Method: "Get", Encoding: quernv1.Encoding_ENCODING_JSON}
		r.must(nil, r.Invoke(ctx, &handles.Operation{Method: invoke.GrainWrite, Key: "a", Request: read, Reply: new(quernv1.GrainReply)}))
		if page, err := r.ExportKeys(ctx, &quernv1.TransferServiceExportRequest{Kind: "Order"}); page.GetDelivering() || err != nil {
			t.Errorf("an export reports that messages are delivered: %v", err)
		}
		if listed, err := r.ListBlocks(ctx, nil); len(listed.GetBlocks()) > 0 || err != nil {
			t.Errorf("got the blocks %v, %v", listed, err)
		}
		r.setReadOnly(false)
		bubble.Pass(time.Second)
		r.wantCents("a", 105)
	})
}

// TestReadOnlyEndsWritesInProgress switches while a slow handler runs and a transaction collects its holds.
func TestReadOnlyEndsWritesInProgress(t *testing.T) {
	t.Parallel()
	bubble.Run(t, withShards(2), func(t *testing.T, r *rig) {
		ctx := t.Context()
		r.Deploy(chargedOrders())
		bubble.Pass(time.Second)
		r.Store.OnCommit(func(c faultstore.Commit) []storage.Verdict {
			<-time.After(100 * time.Millisecond)
			return c.Do()
		})
		results := make(chan error, 2)
		go func() {
			_, err := chargeSlow.IdempotencyKey("slow").Call(ctx, r, "a", 1)
			results <- err
		}()
		bubble.Pass(500 * time.Millisecond)
		go func() {
			txn := handles.NewTxn(r, keyIn(0))
			charge.In(txn, keyIn(0), -1)
			charge.In(txn, keyIn(1), 1)
			results <- txn.Commit(ctx)
		}()
		bubble.Pass(50 * time.Millisecond)
		r.setReadOnly(true)
		for range cap(results) {
			wantError(t, <-results, failure.ReadOnly, "quern cluster read-only off")
		}
		for _, key := range []string{"a", keyIn(0), keyIn(1)} {
			r.wantCents(key, 0)
		}
	})
}

func TestReadOnlyFailsWithItsCommit(t *testing.T) {
	t.Parallel()
	bubble.Run(t, withShards(1), func(t *testing.T, r *rig) {
		r.Deploy(chargedOrders())
		r.setReadOnly(true)
		r.Store.OnCommit(faultstore.Refuse)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if err := r.SetReadOnly(ctx, false); err == nil {
			t.Error("the switch has succeeded without a commit")
		}
		bubble.Pass(time.Second) // the last try may still be on its way
		r.Store.OnCommit(nil)
		_, err := charge.Call(t.Context(), r, "a", 1)
		wantError(t, err, failure.ReadOnly, "read-only")
	})
}

func TestRestoreEndsReadOnlyButKeepsBlocks(t *testing.T) {
	t.Parallel()
	bubble.Run(t, withShards(2), func(t *testing.T, r *rig) {
		r.Deploy(chargedOrders())
		r.must(r.Block(t.Context(), &quernv1.MaintenanceServiceBlockRequest{Kind: "Order", Key: "blocked"}))
		r.setReadOnly(true)
		r.Stop()
		r.must(nil, actors.Revive(t.Context(), r.Store, time.Now()))
		bubble.Pass(actors.ReviveDelay)
		r.Deploy(chargedOrders())
		r.set(keyIn(0), order{})
		r.set(keyIn(1), order{})
		_, err := charge.Call(t.Context(), r, "blocked", 1)
		wantError(t, err, failure.Denied, "blocked")
	})
}
