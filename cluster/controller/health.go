package controller

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"slices"
	"time"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/internal/sys/backoff"
)

// This file decides when a node steps aside, and when it returns; see "Sick nodes" in doc.go.

const (
	// checkEvery is the pause between two checks of this node's health.
	checkEvery = time.Second
	// asideAfter is how long a peer must be well while this node is sick. Within that time, the peer
	// notices a problem that affects all nodes.
	asideAfter = 5 * time.Second
	// A node that steps aside within forgetAfter of its return must then be well for minProbation before
	// it returns again. That time doubles with each relapse, up to maxProbation.
	forgetAfter  = 10 * time.Minute
	minProbation = 15 * time.Second
	maxProbation = 4 * time.Minute
	// A node flaps if it drops out of the cluster within flapWithin of its return.
	flapWithin = time.Minute
	// rehearsalPause is the pause after the authority has let a rehearsal time out.
	rehearsalPause = 10 * time.Second
	// slowFor is how long writes to the authority may time out before that counts against this node, and not
	// against the authority.
	slowFor = time.Minute
	// stuckAfter is how long a node that has stepped aside may keep other nodes from taking its shards.
	stuckAfter = 5 * time.Second
)

// These are reasons for View.Sick.
var (
	errSkewed  = errors.New("controller: the clock is off")
	errUnready = errors.New("controller: the node cannot acquire its shards yet")
	errFlaps   = errors.New("the node has dropped out of the cluster repeatedly")
)

// errStuck ends the session of a node that is unable to hand over its shards.
var errStuck = errors.New("controller: this node cannot release its locks or write the placement")

// health is what the loop knows about this node's health. A time of 0 means that its condition does not hold.
type health struct {
	checkAt time.Duration // never while a check is in progress
	// checks counts the checks, so that they take turns among the shards and among the peers.
	checks uint
	// sick is the result of the last check.
	sick    error
	locking locking
	// waitingSince is when this node began to wait for a shard that no other node has locked.
	waitingSince time.Duration
	// peer has been well in every check since peerSince, and this node has been sick. peerFor is the
	// time from then until the last check.
	peer               cluster.Incarnation
	peerSince, peerFor time.Duration

	// aside is the latest reason for which this node has given up its placement, or nil if it has not.
	aside error
	// ailedAt is the last time at which this node was sick or unfit. It returns after probation.
	ailedAt, probation time.Duration
	returnedAt         time.Duration
	stuckSince         time.Duration
	// recalled is set if this node has had to return, and has not been well since. It then cannot relapse.
	recalled bool

	// sessionlessAt is when this node last had no session, and displacedAt is when it saw that the placement no longer
	// gives it any shard. It has dropped out if both happen together, which an outage of the whole cluster does not cause.
	sessionlessAt, displacedAt time.Duration
	// rejoining is set from then until it has a session again, which was last the case at rejoinedAt.
	rejoining  bool
	rejoinedAt time.Duration
	// running counts the other running members, and shrankAt is when that number last fell.
	running  int
	shrankAt time.Duration
}

// locking says whether this node can write locks.
type locking struct {
	// failed is the last write that was meant to take a lock. err is the error of that write or of a later rehearsal.
	failed cluster.LockWrite
	err    error
	// failingSince is the time of the first failure.
	failingSince time.Duration
	// rehearseAt is the earliest time of the next rehearsal.
	rehearseAt time.Duration
}

// note records the result of a write that was meant to take a lock.
func (l *locking) note(write cluster.LockWrite, err error, now time.Duration) {
	if err == nil || errors.Is(err, cluster.ErrSessionLost) {
		*l = locking{}
		return
	}
	l.failed, l.err = write, err
	l.failingSince = cmp.Or(l.failingSince, now)
}

// fault returns the error that speaks against this node, or nil.
func (l *locking) fault(now time.Duration) error {
	if errors.Is(l.err, context.DeadlineExceeded) && now-l.failingSince < slowFor {
		return nil
	}
	return l.err
}

// read ends the doubt if the table shows that the failed write was merely slow.
func (l *locking) read(t *cluster.Table) {
	if lock, found := t.Lock(l.failed.Shard); l.err != nil && found && lock.Value == l.failed.Value {
		*l = locking{}
	}
}

// since returns the time since which a condition has held, given the previous result.
func since(holds bool, previous, now time.Duration) time.Duration {
	switch {
	case !holds:
		return 0
	case previous == 0:
		return now
	default:
		return previous
	}
}

// lasted reports whether a condition that has held since the given time has done so for at least d.
func (c *core) lasted(since, d time.Duration) bool { return since != 0 && c.now()-since >= d }

// checkHealth starts a check if one is due. A node without a session or without the authority learns
// nothing from a check, and could not hand over its shards.
func (c *core) checkHealth(ctx context.Context) {
	h, ctl, now := &c.health, c.ctl, c.now()
	if now < h.checkAt {
		return
	}
	h.checks++
	h.waitingSince = since(c.fresh && c.awaitsShard(), h.waitingSince, now)
	h.stuckSince = since(c.fresh && h.aside != nil && c.obstructs(), h.stuckSince, now)
	ctl.stuck.Store(c.isStuck())
	if !c.fresh || c.status.filling {
		h.checkAt = now + checkEvery
		h.forgetPeer()
		if h.aside == nil && errors.Is(h.sick, ErrBadLink) { // it would take effect as soon as the authority is back
			h.sick, c.dirty = nil, true
		}
		return
	}
	h.checkAt = never
	shard, found := c.unservedShard()
	rehearses := found && (h.sick != nil || h.aside != nil || c.lasted(h.waitingSince, c.delay()+checkEvery))
	peer, asks := c.peerToAsk()
	session, lockErr := c.session, h.locking.fault(now)
	rehearsesLock := (lockErr != nil || h.aside != nil) && now >= h.locking.rehearseAt
	ctl.running.Go(func() {
		var sick error
		if ctl.cfg.Sick != nil {
			sick = ctl.cfg.Sick()
		}
		if rehearses && !errors.Is(sick, ErrBadLink) {
			if rehearsesLock {
				lockErr = ctl.rehearseLock(ctx, session, shard)
			}
			if lockErr != nil {
				sick = fmt.Errorf("the node cannot lock shards in Consul: %w", lockErr)
			} else {
				sick = cmp.Or(ctl.rehearseRaise(ctx, shard), sick)
			}
		}
		well := sick != nil && asks && !errors.Is(sick, ErrBadLink) && ctl.isWell(ctx, peer)
		ctl.events.post(func(c *core) { c.checked(sick, peer.Incarnation, well) })
	})
}

// checked records the result of a check.
func (c *core) checked(sick error, peer cluster.Incarnation, well bool) {
	h := &c.health
	h.checkAt = c.now() + checkEvery
	if errors.Is(sick, cluster.ErrSessionLost) {
		return
	}
	c.dirty = c.dirty || fmt.Sprint(sick) != fmt.Sprint(h.sick)
	h.sick = sick
	if !well || peer != h.peer {
		h.forgetPeer()
	}
	if well {
		h.peer, h.peerSince = peer, cmp.Or(h.peerSince, c.now())
		h.peerFor = c.now() - h.peerSince
	}
}

func (h *health) forgetPeer() {
	h.peer = cluster.Incarnation{}
	h.peerSince, h.peerFor = 0, 0
}

// awaitsShard reports whether this node wants a shard that it does not serve, and that no other node has locked.
func (c *core) awaitsShard() bool {
	for shard, wanted := range c.want {
		if !wanted || c.serving[shard] != 0 {
			continue
		}
		lock, _ := c.table.Lock(uint32(shard))
		if lock.Holder == "" || lock.Holder == c.session {
			return true
		}
	}
	return false
}

// unservedShard returns a shard that this node does not serve. Successive checks get different shards, so
// that a defect of one shard does not count against the node.
func (c *core) unservedShard() (shard uint32, found bool) {
	var all []uint32
	for i, epoch := range c.serving {
		if epoch == 0 {
			all = append(all, uint32(i))
		}
	}
	if len(all) == 0 {
		return 0, false
	}
	return all[c.health.checks%uint(len(all))], true
}

// rehearseLock tries to acquire a lock with an index that the authority must refuse. It returns an error if the
// write does not get that far.
func (ctl *Controller) rehearseLock(ctx context.Context, session cluster.Session, shard uint32) error {
	try, cancel := context.WithTimeout(ctx, ctl.lockTimeout())
	defer cancel()
	lock := cluster.LockWrite{Shard: shard, Index: math.MaxInt64, Value: cluster.LockValue{Owner: ctl.cfg.Member.Incarnation}}
	_, err := ctl.cfg.Authority.Acquire(try, session, []cluster.LockWrite{lock})
	ctl.noteCall("acquire", err)
	timedOut := try.Err() != nil
	ctl.events.post(func(c *core) {
		l := &c.health.locking
		if l.err != nil {
			l.note(l.failed, err, c.now())
		}
		if err != nil && timedOut {
			l.rehearseAt = c.now() + rehearsalPause
		}
	})
	return err
}

// rehearseRaise is like rehearseLock for the raise of an epoch in the store.
func (ctl *Controller) rehearseRaise(ctx context.Context, shard uint32) error {
	try, cancel := context.WithTimeout(ctx, raiseTimeout)
	defer cancel()
	raised, err := ctl.cfg.Store.Raise(try, []EpochRaise{{Shard: shard, Incarnation: ctl.cfg.Member.Incarnation}})
	if err == nil {
		err = raised[0].Err
	}
	if err != nil {
		return fmt.Errorf("the node cannot raise epochs in the store: %w", err)
	}
	return nil
}

// peerToAsk returns a member that could take this node's shards. It is the same member for as long as
// that member is well.
func (c *core) peerToAsk() (peer cluster.Member, found bool) {
	h := &c.health
	if h.aside != nil || c.ctl.cfg.Well == nil {
		return peer, false
	}
	ready := slices.DeleteFunc(slices.Clone(c.members.List), func(m cluster.Member) bool { return !c.takesShards(&m) })
	if len(ready) == 0 {
		return peer, false
	}
	at := slices.IndexFunc(ready, func(m cluster.Member) bool { return m.Incarnation == h.peer })
	if at < 0 {
		at = int(h.checks % uint(len(ready)))
	}
	return ready[at], true
}

func (ctl *Controller) isWell(ctx context.Context, peer cluster.Member) bool {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	return ctl.cfg.Well(ctx, peer)
}

// isStuck reports whether this node must end its session to free its shards. With a bad link it hardly waits, because
// calls are failing, and the link to the authority may have the same fault.
func (c *core) isStuck() bool {
	h := &c.health
	if errors.Is(h.aside, ErrBadLink) {
		return (c.fresh && c.shardsConfirmed() > 0) || c.lasted(h.stuckSince, checkEvery)
	}
	return c.lasted(h.stuckSince, stuckAfter)
}

// obstructs reports whether the other nodes have to wait for a write that only this node's session can make.
func (c *core) obstructs() bool {
	if c.placement.leader && c.othersReady() && c.isPlaced() {
		return true
	}
	// A shard without a lease cannot be handed over.
	return c.shardsServed() == c.shardsConfirmed() && slices.ContainsFunc(c.table.Locks, func(l cluster.ShardLock) bool {
		return l.Holder == c.session && int(l.Shard) < len(c.want) && !c.want[l.Shard]
	})
}

// isPlaced reports whether the placement gives this node any shard.
func (c *core) isPlaced() bool { return c.hasAssigned(func(int) bool { return true }) }

// hasAssigned reports whether the placement gives this node a shard that matches.
func (c *core) hasAssigned(matches func(shard int) bool) bool {
	for shard := range c.want {
		if matches(shard) && c.placement.known.Node(uint32(shard)) == c.ctl.cfg.Member.Name {
			return true
		}
	}
	return false
}

// ailment returns the reason why this node is sick or may not acquire shards, or nil.
func (c *core) ailment() error {
	switch {
	case c.recordErr != nil:
		return c.recordErr
	case c.status.skewed:
		return errSkewed
	case c.status.unfit():
		return errUnready
	default:
		return c.health.sick
	}
}

// stepAside gives up this node's placement, or takes it back.
func (c *core) stepAside() {
	h, now, why := &c.health, c.now(), c.ailment()
	log, node := c.ctl.cfg.Logger, slog.String("node", c.ctl.cfg.Member.Name)
	flaps, spared := c.noteDropout(), c.noteOthers()
	if why != nil || flaps || c.session == "" {
		h.ailedAt = now
	}
	h.recalled = h.recalled && why != nil
	switch {
	case h.aside == nil && flaps && spared:
		if now-h.returnedAt > flapWithin {
			h.probation = 0
		}
		h.prolongProbation()
		log.Warn("stepping aside; other nodes keep this node's shards", node, slog.Any("err", errFlaps))
		c.setAside(errFlaps)
	case h.aside == nil && why != nil && c.mayStepAside():
		if !h.recalled {
			h.prolongProbation()
		}
		if h.returnedAt == 0 || now-h.returnedAt > forgetAfter {
			h.probation = 0
		}
		log.Warn("stepping aside; other nodes take this node's shards", node, slog.Any("err", why))
		c.setAside(why)
		c.ctl.stuck.Store(c.isStuck())
	case h.aside != nil && why == nil && c.probationEnds(spared):
		log.Info("this node is well again, and accepts shards", node)
		c.setAside(nil)
	case h.aside != nil && c.isNeeded():
		log.Warn("no other node accepts shards, so this node does again", node, slog.Any("err", h.aside))
		h.recalled = true
		c.setAside(nil)
	case h.aside != nil && why != nil:
		h.aside = why
	}
}

// probationEnds reports whether a node that is well has waited long enough, or the others cannot wait for it.
func (c *core) probationEnds(spared bool) bool {
	h, crowds := &c.health, c.ctl.cfg.Crowds
	return c.now()-h.ailedAt >= h.probation || (errors.Is(h.aside, errFlaps) && !spared) || (crowds != nil && crowds())
}

func (h *health) prolongProbation() {
	h.probation = backoff.Grow(h.probation, minProbation, maxProbation)
}

// noteDropout reports whether this node has just found that it has dropped out, soon after its last return.
func (c *core) noteDropout() (flaps bool) {
	h := &c.health
	if h.sessionlessAt != 0 && c.session == "" {
		h.sessionlessAt = c.now()
	}
	if h.sessionlessAt != 0 && h.displacedAt != 0 && (h.sessionlessAt-h.displacedAt).Abs() < cluster.SessionTTL {
		back := max(h.rejoinedAt, h.returnedAt)
		flaps = back != 0 && c.now()-back < flapWithin
		h.sessionlessAt, h.displacedAt = 0, 0
		h.rejoining = true
	}
	if h.rejoining && c.session != "" {
		h.rejoining, h.rejoinedAt = false, c.now()
	}
	return flaps
}

// noteOthers reports whether the other members can do without a node that flaps. At least half of all must take
// shards. None may have just dropped out too, because that member may be the cause, as a leader of the store can be.
func (c *core) noteOthers() (spared bool) {
	h := &c.health
	running, ready := 0, 0
	for i := range c.members.List {
		m := &c.members.List[i]
		if m.Passing && m.Name != c.ctl.cfg.Member.Name {
			running++
		}
		if c.takesShards(m) {
			ready++
		}
	}
	if running < h.running {
		h.shrankAt = c.now()
	}
	h.running = running
	return 2*ready > running && (h.shrankAt == 0 || c.lasted(h.shrankAt, cluster.SessionTTL))
}

// mayStepAside reports whether an ailing node's shards are better off on other nodes. A node that may
// not acquire shards serves those that it has as well as any other node, so it waits until it lacks one.
func (c *core) mayStepAside() bool {
	if c.status.unfit() {
		unwanted := func(shard int) bool { return !c.want[shard] }
		return c.status.state() == cluster.Cordoned && c.othersReady() && c.hasAssigned(unwanted)
	}
	risksStates := !c.ctl.cfg.Shared && c.shardsServed() > 0 // a move that fails halfway would lose them
	// If all nodes have bad links, they are recalled together, and each would at once take the others for a way out.
	isRested := !c.health.recalled || c.lasted(c.health.returnedAt, asideAfter)
	cutOff := errors.Is(c.health.sick, ErrBadLink) && c.fresh && !c.awaitsAnswer() && isRested
	return (cutOff || c.health.peerFor >= asideAfter) && c.othersReady() && !risksStates
}

// isNeeded reports whether this node may acquire shards, and no other node accepts them.
func (c *core) isNeeded() bool {
	return !c.status.unfit() && c.fresh && c.now() >= c.missingUntil() && !c.othersReady()
}

// setAside records why this node steps aside. A nil error means that it returns.
func (c *core) setAside(why error) {
	h := &c.health
	h.aside = why
	h.forgetPeer()
	if why == nil {
		h.returnedAt = c.now()
	}
	c.status.aside, c.status.announceAt = why != nil, 0
	c.dirty = true
	c.setState()
}
