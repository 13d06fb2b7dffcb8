package crash

import (
	"bytes"
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/op"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
	"github.com/quern-io/quern/server"
	"github.com/quern-io/quern/storage"
)

// sickStore is a store that sometimes rejects a commit or reports an unknown outcome. A node must
// tolerate both faults.
type sickStore struct {
	storage.Store

	mu   sync.Mutex
	rand *rand.Rand // guarded by mu
}

var errSick = errors.New("the store is sick by the test's wish")

// verdict chooses the status to report for a batch, and whether to write the batch.
func (s *sickStore) verdict() (status storage.Status, written bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch n := s.rand.IntN(16); {
	case n == 0:
		return storage.Refused, false
	case n <= 2:
		return storage.Unclear, s.rand.IntN(2) == 0
	default:
		return storage.Done, true
	}
}

func (s *sickStore) Commit(ctx context.Context, batches []storage.Batch) []storage.Verdict {
	verdicts := make([]storage.Verdict, len(batches))
	var (
		healthy []storage.Batch
		places  []int
	)
	for i, b := range batches {
		status, written := s.verdict()
		if verdicts[i] = (storage.Verdict{Status: status}); status != storage.Done {
			verdicts[i].Err = errSick
		}
		if written {
			healthy, places = append(healthy, b), append(places, i)
		}
	}
	for i, v := range s.Store.Commit(ctx, healthy) {
		if verdicts[places[i]].Status == storage.Done {
			verdicts[places[i]] = v
		}
	}
	return verdicts
}

// The remaining types inject bugs, to check that the tests would detect such bugs.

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

// parting is a store that does not commit stored results together with the states that they
// belong to. In every second commit, the store drops the results, or delays them until the shard's
// next commit.
type parting struct {
	storage.Store

	answer func(storage.Record) bool // reports whether a record is a stored result
	delay  bool

	mu      sync.Mutex // guards the fields below
	commits int
	late    map[uint32][]storage.Record
}

// ofSession and ofIdempotencyKey recognize the two kinds of records that hold results. See
// actors/internal/record.
func ofSession(r storage.Record) bool        { return bytes.Contains(r.Key, []byte("$session")) }
func ofIdempotencyKey(r storage.Record) bool { return r.Key[0] == 'o' }

func (p *parting) Commit(ctx context.Context, batches []storage.Batch) []storage.Verdict {
	mine := make([]storage.Batch, len(batches))
	for i, b := range batches {
		mine[i] = p.part(b)
	}
	return p.Store.Commit(ctx, mine)
}

func (p *parting) part(b storage.Batch) storage.Batch {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.commits++; p.late == nil {
		p.late = make(map[uint32][]storage.Record)
	}
	records := p.late[b.Shard]
	p.late[b.Shard] = nil
	for _, r := range b.Records {
		switch {
		case !p.answer(r) || r.Delete || p.commits%2 == 0:
			records = append(records, r)
		case p.delay:
			p.late[b.Shard] = append(p.late[b.Shard], storage.Record{Key: bytes.Clone(r.Key), Value: bytes.Clone(r.Value)})
		}
	}
	b.Records = records
	return b
}

// unsettled is a store that keeps a session's results, but forgets which of the session's sequence
// numbers are settled.
type unsettled struct{ storage.Store }

func (u unsettled) Commit(ctx context.Context, batches []storage.Batch) []storage.Verdict {
	mine := slices.Clone(batches)
	for i := range mine {
		mine[i].Records = slices.Clone(mine[i].Records)
		for j, r := range mine[i].Records {
			var session storev1.SessionRecord
			if ofSession(r) && !r.Delete && proto.Unmarshal(r.Value, &session) == nil {
				session.Done = 0
				mine[i].Records[j].Value, _ = proto.Marshal(&session)
			}
		}
	}
	return u.Store.Commit(ctx, mine)
}

// TestStreamFaultsAreNoticed injects bugs into the node, and checks that the simulations of
// TestStreamFaults detect each bug.
func TestStreamFaultsAreNoticed(t *testing.T) {
	t.Parallel()
	noticed(t, map[string]breaks{
		"a repeat gets a new number":      {backend: newRenumbering},
		"results are forgotten":           {backend: func(b server.Backend) server.Backend { return forgetting{b} }},
		"one number too many is settled":  {backend: func(b server.Backend) server.Backend { return hasty{b} }},
		"results are not written":         {store: func(s storage.Store) storage.Store { return &parting{Store: s, answer: ofSession} }},
		"results are written a bit later": {store: func(s storage.Store) storage.Store { return &parting{Store: s, answer: ofSession, delay: true} }},
		"what is settled is not written":  {store: func(s storage.Store) storage.Store { return unsettled{s} }},
		"idempotency keys are not written": {store: func(s storage.Store) storage.Store {
			return &parting{Store: s, answer: ofIdempotencyKey}
		}},
		"idempotency keys are written a bit later": {store: func(s storage.Store) storage.Store {
			return &parting{Store: s, answer: ofIdempotencyKey, delay: true}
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
