package controller

import (
	"context"
	"errors"
	"log/slog"
	"time"
	"uuid"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/cluster/lease"
	"github.com/quern-io/quern/internal/sys/backoff"
)

const (
	// Shards move in waves. A wave has 1/waveDivisor of all shards, but at least minWave shards.
	// The size is a trade-off: shards that are released together cost the authority only one
	// write, but each shard in a wave is paused for as long as the whole wave takes.
	minWave     = 8
	waveDivisor = 32
	// waveTimeout is how long the next wave waits for the notice that the shards of the previous
	// wave are being served.
	waveTimeout = 200 * time.Millisecond
	// gatherFor is how long a drained shard waits for the other shards in its batch.
	gatherFor = 5 * time.Millisecond
	// moveRetry is the pause after a failed offer. After maxOfferFailures failed offers, shards
	// are released without an offer.
	moveRetry        = 500 * time.Millisecond
	maxOfferFailures = 8
	// offerTimeout bounds one offer. placementTimeout is how long the receiver of an offer waits
	// for the corresponding placement to arrive.
	offerTimeout     = time.Second
	placementTimeout = 300 * time.Millisecond
	// drainTime is how long a first drain may take before it is aborted. The pause before the next
	// try doubles from setbackPause to maxSetbackPause. After maxSetbacks aborted drains, a
	// leaving node releases the shard whether or not the shard is drained.
	drainTime       = 500 * time.Millisecond
	setbackPause    = time.Second
	maxSetbackPause = 32 * time.Second
	maxSetbacks     = 3
	// drainTimeout bounds the drain of shards that no member can take.
	drainTimeout = 20 * time.Second
	// taskPoll is how often a leaving node that waits for tasks checks them.
	taskPoll = 50 * time.Millisecond
)

// moves tracks the shards that are being handed over.
type moves struct {
	// The field "pending" is set if there may be shards to move. retryAt and againAt are times at
	// which that field is set again, or 0 if nothing is scheduled. No shard moves before retryAt,
	// whereas againAt does not delay any move.
	pending          bool
	retryAt, againAt time.Duration
	// inProgress maps each moving shard to the name of its receiver, or to "" if the shard has no
	// receiver.
	inProgress map[uint32]string
	// setbacks holds the shards whose last drain was aborted.
	setbacks map[uint32]setback
	// copies holds the copies of the shards that are about to move. The field "copying" counts the
	// copies in progress.
	copies  map[uint32]*copying
	copying int
	// failing is the set of members to which the last copy failed. Only one copy at a time is sent
	// to each of these members, so that copies to other members are not starved.
	failing map[cluster.Incarnation]bool
	// givenUp holds the shards whose locks are being released to a receiver. notices holds the
	// notices that have not been sent yet, by recipient.
	givenUp map[uint32]givenUp
	notices map[cluster.Incarnation]*notices
	// unserved lists the shards of the last wave that their receivers are not serving yet. These
	// shards delay the next wave until waveEnd at the latest.
	unserved []uint32
	waveEnd  time.Duration
	// unplaced holds the offers that may have arrived before the placement that assigns their
	// shards to this node.
	unplaced []unplaced
	// offered holds the time of the offer for each shard that was offered to this node but is not
	// being served yet.
	offered map[uint32]time.Duration
	// failures counts consecutive failed offers.
	failures int
	leaving  *leaving
}

// leaving is a call to Leave that is in progress.
type leaving struct {
	done     chan<- error
	answered bool
}

// setback describes a shard that could not be drained in time and continues to serve.
type setback struct {
	to    string
	times int
	why   string
	until time.Duration // when to try again
}

// moving is a shard that is being handed over.
type moving struct {
	shard   uint32
	epoch   uint64
	handoff cluster.HandoffID
	copy    Copy // nil if there is no copy
}

func (m *moves) due() time.Duration {
	return earliest(m.retryAt, m.againAt)
}

// again arranges for m.pending to be set no later than the given time.
func (m *moves) again(at time.Duration) {
	if m.againAt == 0 || at < m.againAt {
		m.againAt = at
	}
}

// moveShards starts handing over the shards that are served by this node but assigned to another
// node.
func (c *core) moveShards(ctx context.Context) {
	m, now := &c.moves, c.now()
	if now >= m.due() {
		m.retryAt = later(m.retryAt, now)
		m.againAt = later(m.againAt, now)
		m.pending = true
	}
	if !m.pending || m.retryAt != 0 || (m.leaving == nil && (c.session == "" || len(m.inProgress) > 0)) {
		return
	}
	m.pending = false
	alone := m.leaving != nil && !c.othersReady()
	// A running task can report to the next owner of its shard, so only the shards that get none wait for their tasks.
	awaitsTasks := m.leaving != nil && (alone || c.shardsConfirmed() > 0) && !c.ctl.cfg.Shards.EndTasks()
	if awaitsTasks {
		m.again(now + taskPoll)
		if alone { // no other node would serve the remaining shards meanwhile
			return
		}
	}
	wave := c.nextWave(alone)
	batches := make(map[cluster.Incarnation][]moving)
	members := make(map[cluster.Incarnation]cluster.Member)
	for i, epoch := range c.serving {
		shard := uint32(i)
		if _, moves := m.inProgress[shard]; epoch == 0 || moves || len(m.inProgress) >= wave {
			continue
		}
		to, ok := c.receiver(shard)
		switch {
		case c.confirmed[i] && (m.leaving == nil || awaitsTasks):
			continue // without a lease there is nothing to hand over; the next node to acquire the lock takes the shard
		case c.confirmed[i]:
			to = cluster.Member{}
		case !ok && !alone:
			delete(m.setbacks, shard)
			c.endCopy(shard)
			continue
		case now < m.setbacks[shard].until:
			m.again(m.setbacks[shard].until)
			continue
		}
		if !c.copied(ctx, shard, epoch, to) {
			continue
		}
		m.inProgress[shard] = to.Name
		members[to.Incarnation] = to
		batches[to.Incarnation] = append(batches[to.Incarnation], c.takeCopy(moving{shard: shard, epoch: epoch, handoff: cluster.HandoffID(uuid.New())}))
	}
	for id, batch := range batches {
		must := m.leaving != nil || c.status.aside || m.failures >= maxOfferFailures
		if c.ctl.cfg.Copies != nil { // releasing a shard without an offer would lose the shard's states, so skip the offer only as a last resort
			must = m.leaving != nil && m.failures >= maxOfferFailures
		}
		timeout := c.drainLimit(batch, must || c.status.aside)
		c.ctl.running.Go(func() { c.ctl.handOver(ctx, members[id], batch, must, timeout) })
	}
}

// drainLimit returns how long the drains of a batch may take. One aborted drain may be chance. After further ones, the
// limit doubles each time, because a busy shard on a starved node never drains within drainTime.
func (c *core) drainLimit(batch []moving, urgent bool) time.Duration {
	longest := c.delay() * 3 / 4 // an offer is valid for one lock-delay
	if urgent {
		return longest
	}
	doublings := 0
	for _, m := range batch {
		doublings = max(doublings, c.moves.setbacks[m.shard].times-1)
	}
	return max(drainTime, backoff.Delay(doublings, drainTime, min(4*drainTime, longest)))
}

// nextWave returns the number of moves that may be in progress now. If moves are going badly, a
// leaving node moves all its shards in a single wave. A node that has stepped aside always does.
func (c *core) nextWave(alone bool) int {
	m := &c.moves
	switch {
	case m.leaving != nil && (alone || c.session == "" || m.failures > 0 || len(m.setbacks) > 0 || c.shardsConfirmed() > 0):
		return len(c.serving)
	case len(m.inProgress) > 0:
		return 0
	case c.status.aside:
		return len(c.serving)
	case len(m.unserved) > 0 && c.now() < m.waveEnd:
		m.again(m.waveEnd)
		return 0
	default:
		m.unserved = nil
		return max(minWave, len(c.serving)/waveDivisor)
	}
}

// receiver returns the live member to which a shard is assigned, unless that member is this node.
func (c *core) receiver(shard uint32) (cluster.Member, bool) {
	name := c.placement.known.Node(shard)
	if name == "" || name == c.ctl.cfg.Member.Name {
		return cluster.Member{}, false
	}
	for _, m := range c.members.List {
		if m.Name == name && m.Passing && c.admits(&m) {
			return m, true
		}
	}
	return cluster.Member{}, false
}

// othersReady reports whether another member can take shards.
func (c *core) othersReady() bool {
	for i := range c.members.List {
		if c.takesShards(&c.members.List[i]) {
			return true
		}
	}
	return false
}

// takesShards reports whether m is another member that can take shards.
func (c *core) takesShards(m *cluster.Member) bool {
	return m.Passing && m.Name != c.ctl.cfg.Member.Name && (m.State == cluster.Ready || m.State == "") && c.admits(m)
}

// handOver offers shards to a member, and then drains and releases each shard. The offer comes
// first, so that the shards are still served if the receiver does not respond. If the argument
// named "must" is true, the shards are released even without a response, and the receiver waits
// for the lock-delay. The zero member means that there is no receiver. If there is one, the timeout
// limits the drains.
func (ctl *Controller) handOver(ctx context.Context, to cluster.Member, batch []moving, must bool, timeout time.Duration) {
	nobody := to.Incarnation == cluster.Incarnation{}
	offered := false
	if !nobody && ctl.cfg.Peers != nil {
		err := ctl.offer(ctx, to, batch)
		if offered = err == nil; !offered {
			ctl.cfg.Logger.WarnContext(ctx, "offering shards failed", slog.String("node", to.Name), slog.Any("err", err))
		}
		ctl.events.post(func(c *core) { c.offerDone(offered) })
		if !offered && !must {
			closeCopies(batch)
			ctl.events.post(func(c *core) { c.moveFailed(batch) })
			return
		}
	}
	if nobody {
		timeout = drainTimeout
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	type result struct {
		moving
		err error
	}
	results := make(chan result, len(batch))
	for _, m := range batch {
		ctl.running.Go(func() { results <- result{m, ctl.drain(ctx, m)} })
	}
	for remaining := len(batch); remaining > 0; {
		together := gather(results, remaining)
		remaining -= len(together)
		ctl.events.post(func(c *core) {
			for _, r := range together {
				if r.err == nil || !c.takenBack(to, r.moving, r.err) {
					c.drained(to, r.moving, offered && r.err == nil)
				}
			}
		})
	}
}

// gather waits for one result, and then collects the results that arrive shortly afterwards, up to
// n results in total.
func gather[T any](results <-chan T, n int) []T {
	together := []T{<-results}
	timer := time.NewTimer(gatherFor)
	defer timer.Stop()
	for len(together) < n {
		select {
		case r := <-results:
			together = append(together, r)
		case <-timer.C:
			return together
		}
	}
	return together
}

func (ctl *Controller) offer(ctx context.Context, to cluster.Member, batch []moving) error {
	ctx, cancel := context.WithTimeout(ctx, offerTimeout)
	defer cancel()
	offers := make([]Offer, len(batch))
	for i, m := range batch {
		offers[i] = Offer{Shard: m.shard, Epoch: m.epoch, Handoff: m.handoff}
	}
	return ctl.cfg.Peers.Offer(ctx, to, ctl.cfg.Member.Incarnation, offers)
}

func (c *core) offerDone(ok bool) {
	c.moves.failures++
	if ok {
		c.moves.failures = 0
	}
}

// moveFailed postpones the moves of a batch.
func (c *core) moveFailed(batch []moving) {
	for _, m := range batch {
		delete(c.moves.inProgress, m.shard)
	}
	c.moves.retryAt = c.now() + moveRetry
}

// takenBack records that a shard continues to be served because its drain was aborted, and records
// the reason. It returns false if the shard must be released anyway.
func (c *core) takenBack(to cluster.Member, m moving, why error) bool {
	b := c.moves.setbacks[m.shard]
	nobody := to.Incarnation == cluster.Incarnation{}
	c.ctl.cfg.Logger.Warn("a shard was not drained in time", slog.Any("shard", m.shard), slog.Any("epoch", m.epoch), slog.String("node", to.Name), slog.Any("err", why))
	if c.moves.leaving != nil && (nobody || b.times >= maxSetbacks) {
		return false
	}
	if c.status.aside && c.ctl.cfg.Shared && (b.times > 0 || errors.Is(c.health.aside, ErrBadLink)) { // this node's store may never finish the drain
		return false
	}
	delete(c.moves.inProgress, m.shard)
	c.moves.pending = true
	if c.serving[m.shard] != 0 {
		pause := backoff.Delay(b.times, setbackPause, maxSetbackPause)
		c.moves.setbacks[m.shard] = setback{to: to.Name, times: b.times + 1, why: why.Error(), until: c.now() + pause}
	}
	return true
}

// drained releases a drained shard. The release is clean only if the shard still has the epoch
// that was offered.
func (c *core) drained(to cluster.Member, m moving, clean bool) {
	delete(c.moves.inProgress, m.shard)
	c.moves.pending = true
	if c.serving[m.shard] == 0 {
		return
	}
	mayRetry := c.moves.leaving == nil || m.copy != nil // without a clean release, the copied states would be lost
	if mayRetry && clean && (c.serving[m.shard] != m.epoch || c.confirmed[m.shard]) {
		c.ctl.cfg.Shards.Resume(m.shard, c.serving[m.shard]) // keep serving, because the release would not be clean and the receiver would have to wait for the lock-delay
		return
	}
	var handoff lease.Clean
	// A receiver that lacks a feature must not be told that the lock is free. Such a receiver has
	// to learn of the free lock from the table, because the table also includes the cluster
	// record, which tells the receiver not to serve.
	if clean && c.serving[m.shard] == m.epoch && c.admits(&to) {
		handoff = lease.Clean{Receiver: idString(to.Incarnation), Handoff: idString(m.handoff)}
	}
	c.do(c.m.GiveUp(c.now(), m.shard, handoff))
	if handoff != (lease.Clean{}) {
		of := givenUp{to, Offer{Shard: m.shard, Epoch: m.epoch, Handoff: m.handoff, GivenUp: true}}
		c.moves.givenUp[m.shard] = of
		c.moves.notify(of)
		c.moves.unserved, c.moves.waveEnd = append(c.moves.unserved, m.shard), c.now()+waveTimeout
	}
}

// leave starts handing over all shards.
func (c *core) leave(gone chan<- error) {
	if c.moves.leaving != nil {
		gone <- ErrClosed
		return
	}
	c.moves.leaving, c.moves.failures = &leaving{done: gone}, 0 // earlier failures may concern a member that is gone
	c.placement.reapply, c.moves.pending = true, true
	c.status.requested, c.status.announceAt = cluster.Draining, 0
	c.setState()
}

// releaseAll releases all shards immediately.
func (c *core) releaseAll() {
	for shard, epoch := range c.serving {
		if epoch != 0 {
			c.do(c.m.GiveUp(c.now(), uint32(shard), lease.Clean{}))
		}
	}
}

// finishLeave completes a Leave once this node no longer holds any lock.
func (c *core) finishLeave() {
	l := c.moves.leaving
	if l == nil || l.answered {
		return
	}
	if c.shardsServed() == 0 && c.m.Holding() == 0 && len(c.moves.offered) == 0 {
		l.answered = true
		l.done <- nil
		return
	}
	c.moves.pending = true // members may have joined or left
}
