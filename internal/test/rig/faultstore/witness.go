package faultstore

import (
	"context"
	"fmt"

	"github.com/quern-io/quern/storage"
)

// Witness makes a Store a [storage.Witness], like a database that several nodes share. The wrapped store
// need not be a witness itself.
type Witness struct{ *Store }

// Confirm is a call of [Witness.Confirm].
type Confirm struct {
	Context context.Context
	Epochs  []storage.ShardEpoch
	inner   storage.Store
}

// Do compares the epochs with those in the wrapped store.
func (c Confirm) Do() []storage.Verdict {
	if witness, ok := c.inner.(storage.Witness); ok {
		return witness.Confirm(c.Context, c.Epochs)
	}
	verdicts := make([]storage.Verdict, len(c.Epochs))
	for i, e := range c.Epochs {
		// A raise to epoch 0 only reads the shard's row.
		rows, err := c.inner.Raise(c.Context, []storage.Raise{{Shard: e.Shard}})
		switch {
		case err != nil:
			verdicts[i] = storage.Verdict{Status: storage.Refused, Err: err}
		case rows[0].Epoch != e.Epoch:
			err = fmt.Errorf("shard %d has epoch %d, not %d", e.Shard, rows[0].Epoch, e.Epoch)
			verdicts[i] = storage.Verdict{Status: storage.Fenced, Err: err}
		}
	}
	return verdicts
}

// Fail returns the status and [ErrInjected] for every shard.
func (c Confirm) Fail(status storage.Status) []storage.Verdict { return failed(status, len(c.Epochs)) }

// OnConfirm sets the hook of Confirm.
func (w Witness) OnConfirm(hook func(Confirm) []storage.Verdict) { w.confirm.set(hook) }

// Confirm implements [storage.Witness].
func (w Witness) Confirm(ctx context.Context, epochs []storage.ShardEpoch) []storage.Verdict {
	return run(w.confirm.get(), Confirm{Context: ctx, Epochs: epochs, inner: w.inner})
}
