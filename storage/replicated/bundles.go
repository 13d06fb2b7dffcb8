package replicated

import (
	"log/slog"
	"math"
	"slices"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/quern-io/quern/internal/sys/linger"
)

const (
	// busyShards is the number of shards at which a commit counts as busy.
	busyShards = 3
	// bundleWait is the longest time that a proposal waits for the proposals of other replicas.
	bundleWait = 3 * time.Millisecond
	// bundleBytes is the size at which a bundle waits for nothing, because its sync matters little.
	bundleBytes = 64 << 10
	// bundleTicks is the number of ticks after which a replica is not expected to return any more.
	bundleTicks = 2
)

// bundles is the leader's state for appending the proposals of several replicas together, as a
// bundle. Those proposals share one message to each follower, and one sync on each disk.
//
// A replica whose commit was busy will probably propose again as soon as that commit is applied, so the
// next bundle waits for it. Without busy commits, nothing waits. To the proposers, a wait is the same as
// a delay in the network.
type bundles struct {
	// admitted has the proposals of other replicas, in order, and bytes is their size.
	//
	// Invariant: empty unless this replica leads the term in which they were admitted. Their senders
	// repeat them in a later term, so appending them then would apply them twice.
	admitted []*raftpb.Entry
	bytes    int
	// senders lists the replicas that have a proposal for the next bundle, and busy those of them whose
	// proposal is busy.
	senders, busy []uint64
	// awaited lists the replicas that were busy in the last bundle, and have not proposed since.
	awaited []uint64
	backoff map[uint64]*linger.Backoff
	// waiting is set while proposals wait for an awaited replica. The owner of the core must call
	// core.endWait if the bundle with this number is still waiting after bundleWait.
	waiting bool
	number  uint64
	began   int64 // the core's age when the last bundle was appended
}

// arrived records that a replica has a proposal for the next bundle.
func (r *bundles) arrived(member uint64, busy bool) {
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

// admit accepts the proposals in a message for the next bundle.
func (c *core) admit(m *raftpb.Message) error {
	r := &c.bundles
	if r.bytes >= maxUncommittedBytes { // the sender will resend its proposals
		return nil
	}
	entries, err := c.admissions.admit(m)
	if len(entries) == 0 { // the sender may have missed the commit index
		c.owed[m.GetFrom()] = math.MaxUint64
		return err
	}
	r.admitted = append(r.admitted, entries...)
	for _, e := range entries {
		r.bytes += len(e.GetData())
	}
	r.arrived(m.GetFrom(), m.GetReject())
	return nil
}

// endWait stops waiting for the replicas that have not returned.
func (c *core) endWait() {
	r := &c.bundles
	for _, member := range r.awaited {
		r.backoff[member].TimedOut()
	}
	r.awaited = r.awaited[:0]
}

// appendBundle passes the admitted proposals and the leader's own to raft, unless they must wait.
func (c *core) appendBundle() {
	r := &c.bundles
	if c.age-r.began >= bundleTicks {
		c.endWait()
	}
	size := r.bytes
	for _, p := range c.proposals.waiting {
		size += len(p.data)
	}
	r.waiting = size > 0 && size < bundleBytes && len(r.awaited) > 0
	if size == 0 || r.waiting {
		return
	}
	own := c.proposals.take()
	entries := slices.Clip(r.admitted)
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

// begin forgets the proposals of a bundle that was appended, and decides whom the next bundle waits for.
func (r *bundles) begin(age int64) {
	r.awaited = r.awaited[:0]
	for _, member := range r.busy {
		if r.backoff[member] == nil {
			r.backoff[member] = new(linger.Backoff)
		}
		if r.backoff[member].Allow() {
			r.awaited = append(r.awaited, member)
		}
	}
	r.admitted, r.bytes = nil, 0
	r.senders, r.busy = r.senders[:0], r.busy[:0]
	r.number++
	r.began = age
}

// reset drops the admitted proposals, because the term or the leader has changed. Their senders repeat them.
func (r *bundles) reset() {
	*r = bundles{number: r.number + 1, backoff: map[uint64]*linger.Backoff{}}
}

// bundleTimer limits how long a bundle waits. It belongs to the goroutine that owns the core.
type bundleTimer struct {
	timer *time.Timer
	// expired is the timer's channel while the bundle with the given number waits, and otherwise nil.
	expired <-chan time.Time
	number  uint64
}

// follow starts or stops the timer, after the core has been flushed.
func (t *bundleTimer) follow(r *bundles) {
	switch {
	case r.waiting && (t.expired == nil || t.number != r.number):
		if t.timer == nil {
			t.timer = time.NewTimer(bundleWait)
		}
		t.timer.Reset(bundleWait)
		t.expired, t.number = t.timer.C, r.number
	case !r.waiting && t.expired != nil:
		t.timer.Stop()
		t.expired = nil
	}
}
