package replicated

import (
	"log/slog"
	"math"
	"slices"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/quern-io/quern/internal/linger"
)

const (
	// busyShards is the number of shards at which a commit counts as busy.
	busyShards = 3
	// roundWait is the longest time that a proposal waits for the proposals of other replicas.
	roundWait = 3 * time.Millisecond
	// roundBytes is the size at which a round waits for nothing, because its sync matters little.
	roundBytes = 64 << 10
	// roundTicks is the number of ticks after which a replica is not expected to return any more.
	roundTicks = 2
)

// rounds is the leader's state for appending the proposals of several replicas in one step, which is
// called a round. Those proposals share one message to each follower, and one sync on each disk.
//
// A replica whose commit was busy will probably propose again as soon as that commit is applied, so the
// next round waits for it. Without busy commits, nothing waits. To the proposers, a wait is the same as
// a delay in the network.
type rounds struct {
	// held has the admitted proposals of other replicas, in order, and bytes is their size.
	//
	// Invariant: empty unless this replica leads the term in which they were admitted. Their senders
	// repeat them in a later term, so appending them then would apply them twice.
	held  []*raftpb.Entry
	bytes int
	// senders lists the replicas that have a proposal for the next round, and busy those of them whose
	// proposal is busy.
	senders, busy []uint64
	// awaited lists the replicas that were busy in the last round, and have not proposed since.
	awaited []uint64
	backoff map[uint64]*linger.Backoff
	// waiting is set while proposals wait for an awaited replica. The owner of the core must call
	// core.endWait if the round with this number is still waiting after roundWait.
	waiting bool
	number  uint64
	began   int // the core's age at the last round
}

// arrived records that a replica has a proposal for the next round.
func (r *rounds) arrived(member uint64, busy bool) {
	if i := slices.Index(r.awaited, member); i >= 0 {
		r.awaited = slices.Delete(r.awaited, i, i+1)
		r.backoff[member].Returned()
	}
	if !slices.Contains(r.senders, member) {
		r.senders = append(r.senders, member)
	}
	if busy && !slices.Contains(r.busy, member) {
		r.busy = append(r.busy, member)
	}
}

// hold admits the proposals in a message for the next round.
func (c *core) hold(m *raftpb.Message) error {
	r := &c.rounds
	if r.bytes >= maxUncommittedBytes { // the sender will resend its proposals
		return nil
	}
	entries, err := c.admissions.admit(m)
	if len(entries) == 0 { // the sender may have missed the commit index
		c.owed[m.GetFrom()] = math.MaxUint64
		return err
	}
	r.held = append(r.held, entries...)
	for _, e := range entries {
		r.bytes += len(e.GetData())
	}
	r.arrived(m.GetFrom(), m.GetReject())
	return nil
}

// endWait stops waiting for the replicas that have not returned.
func (c *core) endWait() {
	r := &c.rounds
	for _, member := range r.awaited {
		r.backoff[member].TimedOut()
	}
	r.awaited = r.awaited[:0]
}

// appendRound passes the held proposals and the leader's own to raft, unless they must wait.
func (c *core) appendRound() {
	r := &c.rounds
	if c.age-r.began >= roundTicks {
		c.endWait()
	}
	size := r.bytes
	for _, p := range c.proposals.waiting {
		size += len(p.data)
	}
	r.waiting = size > 0 && size < roundBytes && len(r.awaited) > 0
	if size == 0 || r.waiting {
		return
	}
	own := c.proposals.take()
	entries := slices.Clip(r.held)
	for _, p := range own {
		entries = append(entries, &raftpb.Entry{Data: p.data})
	}
	if len(entries) == 0 { // the callers have abandoned their proposals
		return
	}
	if err := c.raw.Step(&raftpb.Message{Type: raftpb.MsgProp.Enum(), From: new(c.self), Entries: entries}); err != nil {
		c.log.Debug("round postponed", slog.Any("err", err))
		c.proposals.untake(own) // retry at the next event, at the latest on the next tick
		return
	}
	for _, member := range r.senders {
		if member != c.self {
			c.owed[member] = math.MaxUint64 // addSave lowers this value to the index of the last new entry
		}
	}
	r.begin(c.age)
}

// begin forgets the proposals of a round that has begun, and decides whom the next round waits for.
func (r *rounds) begin(age int) {
	r.awaited = r.awaited[:0]
	for _, member := range r.busy {
		if r.backoff[member] == nil {
			r.backoff[member] = new(linger.Backoff)
		}
		if r.backoff[member].Allow() {
			r.awaited = append(r.awaited, member)
		}
	}
	r.held, r.bytes = nil, 0
	r.senders, r.busy = r.senders[:0], r.busy[:0]
	r.number++
	r.began = age
}

// reset drops the held proposals, because the term or the leader has changed. Their senders repeat them.
func (r *rounds) reset() {
	*r = rounds{number: r.number + 1, backoff: map[uint64]*linger.Backoff{}}
}

// roundTimer limits how long a round waits. It belongs to the goroutine that owns the core.
type roundTimer struct {
	timer *time.Timer
	// expired is the timer's channel while the round with the given number waits, and otherwise nil.
	expired <-chan time.Time
	number  uint64
}

// follow starts or stops the timer, after the core has been flushed.
func (t *roundTimer) follow(r *rounds) {
	switch {
	case r.waiting && (t.expired == nil || t.number != r.number):
		if t.timer == nil {
			t.timer = time.NewTimer(roundWait)
		}
		t.timer.Reset(roundWait)
		t.expired, t.number = t.timer.C, r.number
	case !r.waiting && t.expired != nil:
		t.timer.Stop()
		t.expired = nil
	}
}
