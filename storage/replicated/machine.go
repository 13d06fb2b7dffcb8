package replicated

import (
	"fmt"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/internal/payload"
)

// machine is the replicated state machine, which turns committed entries into effects. The
// machine's decisions depend only on the entries and the rows, so all replicas reach the same
// result.
type machine struct {
	disk rowSource
	// change applies a configuration change to raft and returns the new configuration, or nil if
	// the group has stopped.
	change func(*raftpb.ConfChangeV2) *raftpb.ConfState

	effects effects
	// changed holds, for each shard, one plus the index of the shard's row in effects.rows, or 0 if the
	// row is not in that list.
	changed []int
}

// rowSource is the part of a disk on which decisions depend.
type rowSource interface {
	Identity() identity
	Row(shard uint32) payload.Row
}

func newMachine(d rowSource, change func(*raftpb.ConfChangeV2) *raftpb.ConfState) *machine {
	return &machine{disk: d, change: change, changed: make([]int, d.Identity().shards)}
}

// outcome is the result of an entry. Only the entry's proposer needs the outcome.
type outcome struct {
	header
	verdicts []storage.Verdict
	raised   []storage.Raised
}

// decide computes an entry's effects into m.effects. The effects of all earlier entries must have
// been applied to the disk.
func (m *machine) decide(e *raftpb.Entry) (out outcome, err error) {
	for _, r := range m.effects.rows {
		m.changed[r.shard] = 0
	}
	m.effects = effects{rows: m.effects.rows[:0], batches: m.effects.batches[:0]}
	switch {
	case e.GetType() != raftpb.EntryNormal:
		err = m.changeMembers(e)
	case len(e.GetData()) > 0: // a leader's first entry is empty
		out, err = m.decideAll(e.GetData())
	}
	if err != nil {
		return out, fmt.Errorf("entry %d: %w", e.GetIndex(), err)
	}
	return out, nil
}

func (m *machine) changeMembers(e *raftpb.Entry) error {
	change := &raftpb.ConfChangeV2{}
	if e.GetType() == raftpb.EntryConfChange {
		one := &raftpb.ConfChange{}
		if err := proto.Unmarshal(e.GetData(), one); err != nil {
			return err
		}
		change = one.AsV2()
	} else if err := proto.Unmarshal(e.GetData(), change); err != nil {
		return err
	}
	m.effects.members = m.change(change)
	if m.effects.members == nil {
		return ErrClosed
	}
	return nil
}

func (m *machine) decideAll(data []byte) (out outcome, err error) {
	var body []byte
	if out.header, body, err = cutHeader(data); err != nil {
		return out, err
	}
	decided, written := 0, 0 // the numbers of verdicts and of batches in the effects before the current joint
	for len(body) > 0 {
		if out.kind == kindRaise {
			var r storage.Raise
			if r, body, err = cutRaise(body); err != nil || r.Shard >= uint32(len(m.changed)) {
				return out, errEntry
			}
			out.raised = append(out.raised, m.raise(&r))
			continue
		}
		b, continues, rest, err := cutBatch(out.kind, body)
		if err != nil || b.Shard >= uint32(len(m.changed)) {
			return out, errEntry
		}
		body = rest
		out.verdicts = append(out.verdicts, m.commit(b))
		if continues {
			continue
		}
		if storage.FailTogether(out.verdicts[decided:]) {
			m.effects.batches = m.effects.batches[:written]
		}
		decided, written = len(out.verdicts), len(m.effects.batches)
	}
	return out, nil
}

func (m *machine) raise(r *storage.Raise) storage.Raised {
	var now payload.Row
	i := m.changed[r.Shard] - 1
	if i >= 0 { // an earlier request in this entry has raised the shard
		now = m.effects.rows[i].row
	} else {
		now = m.disk.Row(r.Shard)
	}
	previous := now.Epoch
	// Every granted request puts its row into the effects, even a retry that does not change the
	// row.
	granted, _ := r.Decide(now.Epoch, now.Incarnation)
	if granted {
		now.Epoch, now.Incarnation = r.Epoch, r.Incarnation
		if i < 0 {
			i = len(m.effects.rows)
			m.effects.rows = append(m.effects.rows, shardRow{shard: r.Shard})
			m.changed[r.Shard] = i + 1
		}
		m.effects.rows[i].row = now
	}
	return storage.Raised{OK: granted, Epoch: now.Epoch, Previous: previous, Time: now.Time}
}

func (m *machine) commit(b payload.Batch) storage.Verdict {
	if now := m.disk.Row(b.Shard); b.Epoch == 0 || b.Epoch != now.Epoch {
		err := fmt.Errorf("%w: shard %d, batch epoch %d, stored epoch %d", ErrFenced, b.Shard, b.Epoch, now.Epoch)
		return storage.Verdict{Status: storage.Fenced, Err: err}
	}
	m.effects.batches = append(m.effects.batches, b)
	return storage.Verdict{}
}
