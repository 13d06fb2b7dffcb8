package crash

import (
	"bytes"
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"sync"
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

// withoutBatches hides a backend's support for batches from the server.
type withoutBatches struct{ server.Backend }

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
