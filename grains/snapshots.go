package grains

import (
	"context"
	"errors"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire/writekeys"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// A snapshot is a transaction that only reads. It gets no idempotency key, so that each run of a slow handler
// or a task sees the present.
//
// Release 0.4.0 numbers snapshots like writes. If it has made an earlier run, the first write after a
// snapshot therefore finds the snapshot's result under its own key. The run then repeats its snapshots with
// keys, and continues with that release's numbering.

// maxSnapshots limits the snapshots that a run remembers for one home.
const maxSnapshots = 32

// snapshots is what a run knows about its snapshots at one home.
type snapshots struct {
	// taken holds the snapshots before the first write that follows a snapshot.
	taken []*handles.Operation
	// settled is set once that write has a result, and numbered if the snapshots count as writes.
	settled, numbered bool
}

// needsKey reports whether an operation of a write method must have an idempotency key. An operation on a
// lock need not: the owner or the token identifies the request, and leases expire on their own.
func (t *innerCalls) needsKey(op *handles.Operation) bool {
	if op.Method.Kind == handles.KindLock {
		return false
	}
	if op.IdempotencyKey != "" || !writekeys.IsSnapshot(op) {
		return true
	}
	t.naming.Lock()
	defer t.naming.Unlock()
	home := t.homes[op.Key]
	return home != nil && home.numbered
}

// noteSnapshot remembers a snapshot that has been taken without a key.
func (t *innerCalls) noteSnapshot(op *handles.Operation) {
	t.naming.Lock()
	defer t.naming.Unlock()
	if t.homes == nil {
		t.homes = make(map[string]*snapshots)
	}
	if t.homes[op.Key] == nil {
		t.homes[op.Key] = new(snapshots)
	}
	home := t.homes[op.Key]
	if len(home.taken) == maxSnapshots {
		*home = snapshots{settled: true}
	}
	if !home.settled {
		home.taken = append(home.taken, &handles.Operation{Method: op.Method, Key: op.Key, Request: writekeys.Unsigned(op.Request)})
	}
}

// takeSnapshots is called when a write has a result. It returns the snapshots that may have used its key.
func (t *innerCalls) takeSnapshots(op *handles.Operation) []*handles.Operation {
	t.naming.Lock()
	defer t.naming.Unlock()
	home := t.homes[op.Key]
	if home == nil || op.Method.Kind != handles.KindTransaction {
		return nil
	}
	taken := home.taken
	home.taken = nil
	home.settled = true
	return taken
}

// renumber repeats snapshots under the key of the write w, which is in use, and under the keys that follow.
// It returns nil if they all match, so that the write can be sent with a new key.
func (t *innerCalls) renumber(ctx context.Context, to handles.Invoker, from signer, w *namedWrite, taken []*handles.Operation) error {
	for _, op := range taken {
		op.Reply = new(quernv1.TransactionServiceCommitResponse)
		err := t.invoke(ctx, to, from, op, w)
		if errors.Is(err, failure.IDReused) || !writekeys.IsResult(err) {
			return err
		}
		t.naming.Lock()
		t.homes[op.Key].numbered = true
		t.naming.Unlock()
		w = nil
	}
	return nil
}
