package programs_test

import (
	"bytes"
	"context"
	"encoding/binary"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/internal/test/rig/replay"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/memory"
)

// A gate keeps holds open.
type gate string

const (
	// With this gate, the transaction is acknowledged, and its held grains do not yet have its effects.
	refuseEnds gate = "the store refuses to end holds"
	// With these gates, the transaction is undecided. They differ only if its home is killed.
	delayDecision gate = "the decision waits to be written"
	delayVerdict  gate = "the decision is written, and its verdict waits"
)

// A mishap is a fault at the commit with the number at, counting from 1.
type mishap struct {
	harm harm
	at   int
}

type harm string

const (
	crashBefore harm = "a crash before writing"
	crashAfter  harm = "a crash after writing"
	refused     harm = "a refusal"
	refusedOne  harm = "a refusal of one shard"
	lostCommit  harm = "a lost request"
	lateCommit  harm = "a crash whose request arrives just before the next epoch"
	lostVerdict harm = "a lost verdict"
)

var harms = []harm{crashBefore, crashAfter, refused, refusedOne, lostCommit, lateCommit, lostVerdict}

// A store holds the records of a cluster. It outlives the nodes, and injects the faults of their commits.
//
// It knows just enough of the stored format to see holds, decisions and messages between shards. That knowledge
// only times the faults and tells when the nodes are idle. No check depends on it.
type store struct {
	digest  *replay.Digest // gets every record that a node tries to commit
	records storage.Store

	mu     lock // guards the fields below, and is locked while records change
	gate   gate
	opened chan struct{} // closed when the gate opens
	mishap mishap
	// late has the batches of a lateCommit, until they arrive.
	late []storage.Batch
	// writes counts the batches that have been written.
	writes int
	// held has the keys of the records of held grains.
	held     map[string]bool
	outboxes outboxes
	// changed is the time of the last commit or raise.
	changed time.Time
	// raised and struck are set by a change of a shard's epoch and by a mishap, until takeNews reports them.
	raised, struck bool
}

// lock is a mutex that lets the bubble's time pass, for which a commit of the embedded store may wait.
type lock chan struct{}

func (l lock) Lock()   { l <- struct{}{} }
func (l lock) Unlock() { <-l }

const (
	tableStates    = 's'
	tableDecisions = 'd'
	tableOutbox    = 'x'
	tableTaken     = 'y'
)

func newStore(records storage.Store) *store {
	return &store{
		digest: replay.NewDigest(), records: records, mu: make(lock, 1),
		held: map[string]bool{}, outboxes: newOutboxes(),
	}
}

// connect returns a process's connection, which fails once the process has been killed.
func (s *store) connect(p *process, of setup) storage.Store {
	c := faultstore.Witness{Store: faultstore.WrapAs(s.records, true)}
	c.KeepOpen()
	c.OfferJoints(of.joints)
	c.OfferSnapshots(!of.lanes)
	c.OnCommit(func(commit faultstore.Commit) []storage.Verdict {
		if of.lagging {
			time.Sleep(commitTime)
		}
		return s.commit(p, commit)
	})
	c.OnRaise(func(raise faultstore.Raise) ([]storage.Raised, error) {
		s.writeLate()
		s.mu.Lock()
		defer s.mu.Unlock()
		if p.killed() {
			return nil, faultstore.ErrInjected
		}
		s.raised = true
		s.changed = time.Now()
		return raise.Do()
	})
	c.OnConfirm(func(confirm faultstore.Confirm) []storage.Verdict {
		if p.killed() {
			return confirm.Fail(storage.Refused)
		}
		return confirm.Do()
	})
	merges := merging{c, new(atomic.Int64), new(sync.Map), of}
	switch {
	case of.lanes:
		return laned{c}
	case of.lagging:
		return replica{merges}
	default:
		return merges
	}
}

// Several commits, and their notices, fit into the time in which a replica catches up.
const commitTime, catchUpTime = 2 * time.Millisecond, 20 * time.Millisecond

// replica shows a query method only the commits from before its call of CatchUp.
type replica struct{ merging }

func (r replica) CatchUp(ctx context.Context) (context.Context, error) {
	if ctx.Value(kind.QueryMethodKey{}) == nil {
		return ctx, nil
	}
	taken := make(chan context.Context)
	go func() {
		_ = r.Witness.Isolate(ctx, func(past context.Context) error {
			taken <- past
			<-ctx.Done()
			return nil
		})
	}()
	defer time.Sleep(catchUpTime)
	return <-taken, nil
}

func (r replica) Isolate(ctx context.Context, read func(context.Context) error) error {
	if storage.SnapshotOf(ctx) != nil {
		return read(ctx)
	}
	return r.Witness.Isolate(ctx, read)
}

// writeLate lets a late commit arrive, after the watchers have noticed the crash.
func (s *store) writeLate() {
	s.mu.Lock()
	waits := s.late != nil
	s.mu.Unlock()
	if !waits {
		return
	}
	time.Sleep(retryPause)
	s.mu.Lock()
	defer s.mu.Unlock()
	for i, v := range s.records.Commit(context.Background(), s.late) {
		if v.Status == storage.Done {
			s.track(s.late[i])
		}
	}
	s.late = nil
}

func cloneBatches(batches []storage.Batch) (all []storage.Batch) {
	for _, b := range batches {
		b.Records = slices.Clone(b.Records)
		for i := range b.Records {
			r := &b.Records[i]
			r.Key, r.Value = bytes.Clone(r.Key), bytes.Clone(r.Value)
		}
		all = append(all, b)
	}
	return all
}

// laned gives each shard a lane of its own.
type laned struct{ faultstore.Witness }

func (laned) Lane(shard uint32) int { return int(shard) }

func (s *store) commit(p *process, c faultstore.Commit) []storage.Verdict {
	s.awaitGate(delayDecision, p, c)
	verdicts := s.write(p, c)
	s.awaitGate(delayVerdict, p, c)
	if p.killed() {
		return c.Fail(storage.Unclear)
	}
	return verdicts
}

// awaitGate delays a commit that has a decision or a joint while the given gate is closed.
func (s *store) awaitGate(g gate, p *process, c faultstore.Commit) {
	s.mu.Lock()
	closed, holds, opened := s.gate == g, len(s.held) > 0, s.opened
	s.mu.Unlock()
	decides := func(b storage.Batch) bool {
		decision := slices.ContainsFunc(b.Records, func(r storage.Record) bool { return r.Key[0] == tableDecisions && !r.Delete })
		return (decision && holds) || b.Joint != 0
	}
	if closed && slices.ContainsFunc(c.Batches, decides) {
		select {
		case <-opened:
		case <-p.life.Done():
		}
	}
}

func (s *store) write(p *process, c faultstore.Commit) []storage.Verdict {
	s.mu.Lock()
	defer s.mu.Unlock()
	if p.killed() {
		return c.Fail(storage.Unclear)
	}
	for _, b := range c.Batches {
		for _, r := range b.Records {
			s.digest.Add(r.Key)
			s.digest.Add(r.Value)
		}
	}
	s.changed = time.Now()
	var h harm
	s.mishap.at--
	if s.mishap.at == 0 {
		h = s.mishap.harm
		s.struck = true
	}
	verdicts := c.Decide(func(b storage.Batch) (status storage.Status, written bool) {
		switch {
		case h == refusedOne && b.Shard == c.Batches[len(c.Batches)-1].Shard:
			return storage.Refused, false
		case h == refused || (s.gate == refuseEnds && slices.ContainsFunc(b.Records, s.endsHold)):
			return storage.Refused, false
		case h == crashBefore || h == lostCommit || h == lateCommit:
			return storage.Unclear, false
		default:
			return storage.Done, true
		}
	})
	for i, v := range verdicts {
		if v.Status == storage.Done {
			s.track(c.Batches[i])
		}
	}
	switch h {
	case crashBefore, crashAfter:
		p.kill()
	case lateCommit:
		s.late = cloneBatches(c.Batches)
		p.kill()
	case lostVerdict:
		return c.Fail(storage.Unclear)
	default:
	}
	return verdicts
}

// track notes the records of a batch that has been written.
func (s *store) track(b storage.Batch) {
	s.writes++
	for _, r := range b.Records {
		switch r.Key[0] {
		case tableStates:
			include(s.held, string(r.Key), hasHold(r))
		case tableOutbox:
			s.outboxes.post(b.Shard, r)
		case tableTaken:
			s.outboxes.take(b.Shard, r)
		}
	}
}

// include adds an element to a set, or removes it.
func include[T comparable](set map[T]bool, element T, included bool) {
	if included {
		set[element] = true
	} else {
		delete(set, element)
	}
}

func (s *store) endsHold(r storage.Record) bool { return s.held[string(r.Key)] && !hasHold(r) }

// hasHold reports whether the record of a state begins with a header that has a hold.
func hasHold(r storage.Record) bool {
	const holdField = 4
	if r.Delete || len(r.Value) == 0 || r.Value[0] != 0 {
		return false
	}
	size, n := binary.Uvarint(r.Value[1:])
	for fields := r.Value[1+n:][:size]; len(fields) > 0; {
		number, _, length := protowire.ConsumeField(fields)
		if number == holdField {
			return true
		}
		fields = fields[length:]
	}
	return false
}

func (s *store) closeGate(g gate) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.gate = g
	s.opened = make(chan struct{})
}

func (s *store) openGate() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.gate != "" {
		s.gate = ""
		close(s.opened)
	}
}

// plan replaces the mishap that has yet to strike.
func (s *store) plan(m mishap) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mishap = m
}

// activity describes what the nodes are doing to a store.
type activity struct {
	gate             gate
	holds, inTransit int
	writes           int
	changed          time.Time
}

func (s *store) activity() activity {
	s.mu.Lock()
	defer s.mu.Unlock()
	return activity{gate: s.gate, holds: len(s.held), inTransit: s.outboxes.inTransit(), writes: s.writes, changed: s.changed}
}

// takeNews reports whether an epoch has changed, and whether a mishap has struck, since the last call.
func (s *store) takeNews() (raised, struck bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	raised, struck = s.raised, s.struck
	s.raised, s.struck = false, false
	return raised, struck
}

// snapshot returns a copy of all shards at one moment, as a backup has them.
func (s *store) snapshot() *store {
	info := s.records.Info()
	return s.copyTo(memory.NewIn(info.ClusterID, info.Shards))
}

// copyTo is like snapshot, and puts the records into an empty store.
func (s *store) copyTo(records storage.Store) *store {
	s.mu.Lock()
	defer s.mu.Unlock()
	ctx, info := context.Background(), s.records.Info()
	copied := newStore(records)
	for shard := range info.Shards {
		// A store in memory fails only if it is closed. A raise to the epoch 0 only reports the shard's row.
		rows, _ := s.records.Raise(ctx, []storage.Raise{{Shard: shard}})
		b := storage.Batch{Shard: shard, Epoch: rows[0].Epoch, Time: rows[0].Time}
		_ = s.records.Scan(ctx, shard, nil, nil, func(key, value []byte) bool {
			b.Records = append(b.Records, storage.Record{Key: bytes.Clone(key), Value: bytes.Clone(value)})
			return true
		})
		_, _ = copied.records.Raise(ctx, []storage.Raise{{Shard: shard, Epoch: b.Epoch}})
		copied.records.Commit(ctx, []storage.Batch{b})
		copied.track(b)
	}
	return copied
}
