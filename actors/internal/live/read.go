package live

import (
	"bytes"
	"slices"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/internal/wire/callinfo"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// Read is one evaluation of a query. The runtime runs Command as a read-only operation, calls Ran
// if the operation gets a turn, and calls Completed with the result.
type Read struct {
	Command quernv1.GrainCommand
	Reply   quernv1.GrainReply
	// Info holds the caller and the metadata of one of the read's polls. It may be nil.
	Info *callinfo.Info
	// observed is set if the query is shared and the handler has read the caller or the metadata.
	observed atomic.Bool
	reads    callinfo.Reads
	// reused, unless it is nil, is the basis of a reply that still holds. The read is then not run.
	reused *basis

	// These fields are only for a query method, whose read waits in Queries instead of counting toward a load.
	queries *Queries
	began   time.Time
	resumed bool // as in the query
	joined  bool // some poll has no reply yet
	// repeatAfter, if not 0, is the pause after which a failed read starts again.
	repeatAfter atomic.Int64

	// The table's mutex protects the fields below.
	table   *Table
	query   *query
	version uint64 // the topic's version before the read started
	polls   link[Poll]
	queued  bool // the read has not had its turn
}

// startReads starts the reads for which the shard has room. The caller must hold tb.mu, and
// startReads unlocks it.
func (tb *Table) startReads() {
	started := make([]*Read, 0, shardQueued)
	for tb.closed == nil && tb.load.below(shardQueued, shardReads) && !tb.ready.alone() {
		t := tb.ready.first()
		t.link.leave()
		if t.due.alone() {
			continue
		}
		r := tb.newRead(t.due.first())
		if qs := tb.hub.queries; qs.has(t.kind, r.query.method) {
			r.queries = qs
			qs.busy.Add(1)
			tb.hub.replying.Go(r.handOver)
		} else if r.query.isUpToDate() {
			r.reused = r.query.basis
			tb.charge(t, replyCost)
			tb.hub.replying.Go(func() { r.distribute(0, nil) })
		} else {
			r.Info = r.Info.Reading(&r.reads)
			started = append(started, r)
		}
	}
	tb.mu.Unlock()
	for _, r := range started {
		tb.hub.reads.Add(1)
		tb.hub.cfg.Submit(tb.shard, r)
	}
}

// handOver moves the read of a query method to its own queue, where it delays no other watcher or follower of the shard.
func (r *Read) handOver() {
	tb := r.table
	r.began = time.Now()
	tb.mu.Lock()
	r.leaveLoad()
	tb.schedule(r.query.topic)
	tb.startReads()
	r.queries.enqueue(r)
}

// submit starts the read of a query method, unless all its polls have ended meanwhile.
func (r *Read) submit() {
	tb := r.table
	tb.mu.Lock()
	unwanted := r.polls.alone()
	r.version = r.query.topic.version // the read also covers the changes that were made while it waited
	tb.mu.Unlock()
	if unwanted {
		r.Completed(0, errRunEnded)
		return
	}
	tb.hub.reads.Add(1)
	tb.hub.cfg.Submit(tb.shard, r)
}

// newRead returns a read for the stale polls of a query.
func (tb *Table) newRead(q *query) *Read {
	t := q.topic
	r := &Read{table: tb, query: q, version: t.version, queued: true, joined: q.joined, resumed: q.resumed}
	q.joined = false
	c := &r.Command
	c.Kind = t.kind
	c.Key = t.key
	c.Method = q.method
	c.Request = []byte(q.request)
	c.Encoding = q.encoding
	c.Strict = q.strict
	q.refresh()
	r.polls.init(nil)
	r.polls.takeAll(&q.stale)
	if p := r.polls.first(); p != nil {
		r.Info = p.info
		if q.shared {
			r.Info = p.info.Observing(&r.observed)
		}
	}
	q.link.leave()
	q.read = r
	t.load.add(1, 1)
	tb.load.add(1, 1)
	return r
}

// Ran reports that the read has had its turn, and how long the turn took. A read that waits for a crash
// mark has several turns.
func (r *Read) Ran(took time.Duration) {
	tb, t := r.table, r.query.topic
	tb.mu.Lock()
	tb.charge(t, max(turnWeight*took, replyCost))
	r.leaveQueue()
	tb.schedule(t)
	tb.startReads()
}

func (r *Read) leaveQueue() {
	if r.queued {
		r.queued = false
		r.query.topic.load.add(-1, 0)
		r.table.load.add(-1, 0)
	}
}

func (r *Read) leaveLoad() {
	r.leaveQueue()
	r.query.topic.load.add(0, -1)
	r.table.load.add(0, -1)
}

// Completed implements op.Completer. It usually runs in the shard's turn, so it leaves the polls to
// another goroutine.
func (r *Read) Completed(epoch uint64, err error) {
	tb := r.table
	tb.mu.Lock()
	defer tb.mu.Unlock()
	if tb.closed == nil {
		tb.hub.replying.Go(func() { r.distribute(epoch, err) })
	}
}

// distributeBatch is the number of polls that distribute handles before it releases the table's mutex. A
// turn may be waiting for that mutex.
const distributeBatch = 128

// distribute passes the result of the read to its polls. If the result suits only one of the callers that
// share the read, distribute instead moves each poll to a query for its own caller.
func (r *Read) distribute(epoch uint64, err error) {
	tb, q := r.table, r.query
	reply := r.Reply.GetReply()
	b := r.reused
	if b == nil {
		b = &basis{version: r.version, collections: r.reads.Names(), digest: invoke.PollDigest(reply)}
	}
	digest := b.digest
	answered, total := make([]*Poll, 0, distributeBatch), 0
	personal := r.observed.Load()
	if pause := r.repeatAfter.Swap(0); pause != 0 && err != nil && !personal {
		r.queries.repeat(r, time.Duration(pause))
		return
	}
	if r.queries != nil {
		defer func() { r.queries.ended(r, total) }()
	}
	for last := false; !last; answered = answered[:0] {
		tb.mu.Lock()
		if t := q.topic; personal && !slices.Contains(t.personal, q.method) {
			t.personal = append(t.personal, q.method)
		}
		for n := 0; n < distributeBatch && !r.polls.alone(); n++ {
			p := r.polls.first()
			if personal {
				tb.join(p, q.queryKey)
				continue
			}
			p.version = r.version
			if err == nil && !p.expired && bytes.Equal(p.digest, digest) {
				q.add(p)
			} else {
				p.remove()
				answered = append(answered, p)
			}
		}
		total += len(answered)
		if last = r.polls.alone(); last && tb.closed == nil {
			q.basis = nil
			if err == nil && !personal && r.queries == nil {
				q.basis = b
			}
			r.end(total)
		}
		tb.startReads()
		for _, p := range answered {
			if err == nil {
				p.out.Version = r.version
			}
			if err == nil && !bytes.Equal(p.digest, digest) {
				p.out.Reply, p.out.Digest = reply, digest
				tb.hub.replies.Add(1)
			}
			p.complete(epoch, err)
		}
	}
}

// end makes room for further reads after the given number of polls has been answered.
func (r *Read) end(answered int) {
	tb, q := r.table, r.query
	if r.queries == nil {
		r.leaveLoad()
	}
	q.read = nil
	tb.charge(q.topic, repliesCost(answered))
	tb.place(q)
	tb.schedule(q.topic)
}
