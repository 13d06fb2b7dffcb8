//go:build long

package crash

import (
	"bytes"
	"slices"
	"sync"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/op"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
	"github.com/quern-io/quern/server"
	"github.com/quern-io/quern/storage"
)

// renumbering is a backend that gives a retry a different sequence number than the first attempt
// had.
type renumbering struct {
	server.Backend

	mu   sync.Mutex
	sent map[handles.Session]bool // guarded by mu
}

func newRenumbering(b server.Backend) server.Backend {
	return &renumbering{Backend: b, sent: make(map[handles.Session]bool)}
}

func (r *renumbering) Submit(op *handles.Operation, deadline time.Time, done op.Completer) {
	if s := op.Session; s.ID != "" {
		s.Settled = 0
		r.mu.Lock()
		again := r.sent[s]
		r.sent[s] = true
		r.mu.Unlock()
		if again {
			op.Session.Number += 400
		}
	}
	r.Backend.Submit(op, deadline, done)
}

// forgetting is a backend that removes the session from each operation, so no result is stored.
type forgetting struct{ server.Backend }

func (f forgetting) Submit(op *handles.Operation, deadline time.Time, done op.Completer) {
	op.Session = handles.Session{}
	f.Backend.Submit(op, deadline, done)
}

// hasty is a backend that occasionally marks a sequence number as settled before the client
// has settled that number.
type hasty struct{ server.Backend }

func (h hasty) Submit(op *handles.Operation, deadline time.Time, done op.Completer) {
	if op.Session.Number%4 == 2 {
		op.Session.Settled++
	}
	h.Backend.Submit(op, deadline, done)
}

// ofSession and ofIdempotencyKey recognize the two kinds of records that hold results. See
// actors/internal/record.
func ofSession(r storage.Record) bool        { return bytes.Contains(r.Key, []byte("$session")) }
func ofIdempotencyKey(r storage.Record) bool { return r.Key[0] == 'o' }

// rewriting returns a store that replaces the records of each batch. Calls of rewrite do not overlap.
func rewriting(inner storage.Store, rewrite func(storage.Batch) []storage.Record) storage.Store {
	var mu sync.Mutex
	s := faultstore.Wrap(inner)
	s.OnCommit(func(c faultstore.Commit) []storage.Verdict {
		changed := slices.Clone(c.Batches)
		mu.Lock()
		for i, b := range changed {
			changed[i].Records = rewrite(b)
		}
		mu.Unlock()
		return c.Write(changed...)
	})
	return s
}

// parting returns a store that does not commit stored results together with their states. In every
// second batch, the store drops the results, or delays them until the shard's next batch.
func parting(inner storage.Store, isResult func(storage.Record) bool, delay bool) storage.Store {
	count, late := 0, make(map[uint32][]storage.Record)
	return rewriting(inner, func(b storage.Batch) []storage.Record {
		count++
		records := late[b.Shard]
		late[b.Shard] = nil
		for _, r := range b.Records {
			switch {
			case !isResult(r) || r.Delete || count%2 == 0:
				records = append(records, r)
			case delay:
				late[b.Shard] = append(late[b.Shard], storage.Record{Key: bytes.Clone(r.Key), Value: bytes.Clone(r.Value)})
			}
		}
		return records
	})
}

// unsettled returns a store that keeps a session's results, but forgets which of the session's
// sequence numbers are settled.
func unsettled(inner storage.Store) storage.Store {
	return rewriting(inner, func(b storage.Batch) []storage.Record {
		records := slices.Clone(b.Records)
		for i, r := range records {
			var session storev1.SessionRecord
			if ofSession(r) && !r.Delete && proto.Unmarshal(r.Value, &session) == nil {
				session.Done = 0
				records[i].Value, _ = proto.Marshal(&session)
			}
		}
		return records
	})
}

// TestStreamFaultsAreNoticed injects bugs into the node, and checks that the simulations of
// TestStreamFaults detect each bug.
func TestStreamFaultsAreNoticed(t *testing.T) {
	t.Parallel()
	noticed(t, map[string]breaks{
		"a repeat gets a new number":      {backend: newRenumbering},
		"results are forgotten":           {backend: func(b server.Backend) server.Backend { return forgetting{b} }},
		"one number too many is settled":  {backend: func(b server.Backend) server.Backend { return hasty{b} }},
		"results are not written":         {store: func(s storage.Store) storage.Store { return parting(s, ofSession, false) }},
		"results are written a bit later": {store: func(s storage.Store) storage.Store { return parting(s, ofSession, true) }},
		"what is settled is not written":  {store: unsettled},
		"idempotency keys are not written": {store: func(s storage.Store) storage.Store {
			return parting(s, ofIdempotencyKey, false)
		}},
		"idempotency keys are written a bit later": {store: func(s storage.Store) storage.Store {
			return parting(s, ofIdempotencyKey, true)
		}},
	}, func(t *testing.T, seed uint64, b breaks) []string {
		t.Helper()
		r := troubleOf(seed)
		r.sick = r.sick && b.store == nil
		return liveInBubble(t, seed, r, b)
	})
}

// TestBatchFaultsAreNoticed corrupts the session fields of batches, and checks that the simulation
// detects the corruption. The test covers both batches that finish at once and batches that pass through the
// output gate.
func TestBatchFaultsAreNoticed(t *testing.T) {
	t.Parallel()
	spoilt := func(spoil func(*op.Command)) breaks {
		return breaks{backend: func(b server.Backend) server.Backend { return batches{Backend: b, spoil: spoil} }}
	}
	for where, trouble := range map[string]func(seed uint64) trouble{"memory": memoryTrouble, "disk": troubleOf} {
		t.Run(where, func(t *testing.T) {
			t.Parallel()
			noticed(t, map[string]breaks{
				"results are forgotten":          spoilt(func(c *op.Command) { c.Session, c.Number = nil, 0 }),
				"one number too many is settled": spoilt(func(c *op.Command) { c.Settled++ }),
			}, func(t *testing.T, seed uint64, b breaks) []string {
				t.Helper()
				return liveInBubble(t, seed, trouble(seed), b)
			})
		})
	}
}

// noticed runs a subtest for each of the given bugs. Each subtest checks that, with the bug
// injected, the given simulation reports a violation for at least one of the first 60 seeds.
func noticed(t *testing.T, ways map[string]breaks, run func(t *testing.T, seed uint64, b breaks) (wrong []string)) {
	t.Helper()
	const enough = 60
	for name, b := range ways {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			for seed := range uint64(enough) {
				if wrong := run(t, seed, b); len(wrong) > 0 {
					t.Logf("noticed after %d seeds, the first of %d signs: %s", seed+1, len(wrong), wrong[0])
					return
				}
			}
			t.Errorf("not noticed in %d seeds", enough)
		})
	}
}
