package actors

import (
	"context"
	"slices"

	"github.com/quern-io/quern/actors/internal/commit"
	"github.com/quern-io/quern/actors/internal/proof"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/actors/internal/taskpool"
)

// A shard that has read many entries of its queue stores where they wait, as a proof.Tasks. The next activation
// continues from there, so what it reads does not grow with the queue.
//
// The proof is a copy of what the shard has in memory. Unless a rescan is pending or an attempt was interrupted, each
// stored entry up to the cursor has an attempt, is in a subqueue, belongs to a kind that is not served, or is deleted by
// the same commit that stores the proof.

// provedEvery is the number of entries that a shard reads before it stores its proof again.
const provedEvery = 2 * taskpool.PageSize

// queueProof maintains the proof.Tasks of one activation.
type queueProof struct {
	writer proof.Writer
	// durable is the latest proof that is known to hold. committing is the one in the commit in flight, or nil.
	durable    proof.Tasks
	committing *proof.Tasks
	// read counts the entries that have been read since the last change.
	read int
	// unserved has the entries of the kinds that this node does not serve.
	unserved []proof.TaskSpan
	// interrupted is set once an attempt has been left to the next activation.
	interrupted bool
}

func (p *queueProof) committed() {
	p.writer.Committed()
	if p.committing != nil {
		p.durable, p.committing = *p.committing, nil
	}
}

func (p *queueProof) rollback() {
	p.writer.Rollback()
	p.committing = nil
}

func (p *queueProof) addUnserved(span proof.TaskSpan) {
	if i := slices.IndexFunc(p.unserved, func(s proof.TaskSpan) bool { return s.TaskClass == span.TaskClass }); i >= 0 {
		p.unserved[i].Include(span)
	} else {
		p.unserved = append(p.unserved, span)
	}
}

// loadProof begins to read the queue where the previous owner has left off. Without a proof, that is the start.
func (ts *tasks) loadProof() {
	s, q := ts.shard, &ts.queue
	q.reading = true
	q.reads++
	reader, previous, scan := s.reader(), s.previousEpoch, q.scan
	s.activation.readStore(func(ctx context.Context) func() {
		ctx, cancel := context.WithTimeout(ctx, readTimeout)
		defer cancel()
		inherited, entries := taskpool.ReadProof(ctx, reader.store, reader.shard, previous)
		return func() {
			q.reading = false
			q.reads--
			if q.scan == scan {
				ts.adoptProof(inherited, entries)
			}
			q.more = true
		}
	})
}

// adoptProof fills the subqueues from a proof, and from the entries that its tickets still have.
func (ts *tasks) adoptProof(inherited proof.Tasks, entries []record.QueuedTask) {
	ts.distribute(entries)
	for _, span := range inherited.Spans {
		if slotQueue := ts.slotQueueFor(span.TaskClass); slotQueue != nil {
			ts.useSubqueue(slotQueue).Skip(span)
		} else {
			ts.proof.addUnserved(span)
		}
	}
	ts.queue.cursor = inherited.Through
	ts.proof.durable = inherited
	if len(entries)+len(inherited.Spans) > 0 { // otherwise the queue is short, and the proof may lapse
		ts.changeProof()
	}
}

// noteRead counts entries that the shard has read from its queue.
func (ts *tasks) noteRead(entries int) {
	ts.proof.read += entries
	if ts.proof.read >= provedEvery && ts.shard.rt.durable && ts.provable() {
		ts.changeProof()
	}
}

func (ts *tasks) changeProof() {
	ts.proof.read = 0
	ts.proof.writer.Change()
	ts.shard.needsFlush = true
}

// proofDue reports whether the proof needs a commit.
func (ts *tasks) proofDue() bool { return ts.proof.writer.Due() }

// epochRaised stores the proof under the shard's new epoch.
func (ts *tasks) epochRaised() { ts.proof.writer.Refresh() }

// provable reports whether the shard knows all entries up to its cursor, and at least as many as the stored proof does.
func (ts *tasks) provable() bool {
	return ts.queue.rescanAt == 0 && !ts.proof.interrupted && ts.queue.cursor >= ts.proof.durable.Through
}

// encodeProof adds the proof to a commit, if it has changed. It must follow all grains of that commit.
func (ts *tasks) encodeProof(f *commit.Buffer) {
	p := &ts.proof
	if !p.writer.Unstored() {
		return
	}
	p.committing = new(p.durable)
	if ts.provable() {
		p.committing = ts.prove()
	}
	p.writer.Encode(f, record.TasksProofKey(), shardHost{ts.shard.activation}.Epoch(), p.committing)
}

func (ts *tasks) prove() *proof.Tasks {
	p := &proof.Tasks{Through: ts.queue.cursor, Spans: slices.Clone(ts.proof.unserved)}
	for ticket := range ts.attempts {
		if ticket <= p.Through {
			p.Tickets = append(p.Tickets, ticket)
		}
	}
	for _, l := range ts.queue.subqueues {
		l.AddTo(p)
	}
	slices.Sort(p.Tickets)
	p.Tickets = slices.Compact(p.Tickets)
	return p
}
