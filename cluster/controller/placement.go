package controller

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"slices"
	"time"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/cluster/placement"
	"github.com/quern-io/quern/internal/sys/clock"
)

const (
	// After the members change, the leader waits for further changes before it computes a
	// placement. The wait is collectFor, or collectForLeave if a member is leaving.
	collectFor      = 100 * time.Millisecond
	collectForLeave = 10 * time.Millisecond
	// campaignEvery is how often this node tries to become the leader while there is no leader.
	campaignEvery = 100 * time.Millisecond
	// writeRetry is the pause after a failed write of the cluster record or the placement.
	// writeRetry is also how long this node ignores tables that predate its own write.
	writeRetry = 500 * time.Millisecond
	// If a member that could get shards has no session, the leader reads the sessions again after
	// a pause of sessionRetry.
	sessionRetry = 200 * time.Millisecond
	// layoutEvery is how often the leader checks whether the store's layout has changed.
	layoutEvery = 500 * time.Millisecond
)

// placementState holds the placement that this node knows, and the state of this node's work as
// leader.
type placementState struct {
	// The field "known" is the last placement that was read or written, and index is that
	// placement's index in the authority. The field "present" reports whether the authority
	// currently has a placement.
	known   *placement.Record
	index   uint64
	present bool
	// newer is set if a later version of Quern wrote the placement, in which case this node must
	// not change the placement.
	newer bool
	// writtenIndex and writtenAt are the index and time of this node's last write.
	writtenIndex uint64
	writtenAt    time.Duration
	// reapply is set if the lease machine must be told again which shards are assigned to this
	// node.
	reapply bool

	// leader is set if this node writes the placement.
	leader bool
	// recompute is set if the placement must be computed again. writeAt is the time of that
	// computation, or 0 if none is scheduled.
	recompute   bool
	writeAt     time.Duration
	writing     bool
	campaignAt  time.Duration
	campaigning bool
	// campaignUnsure is set from a campaign without a response until the next table, which shows its outcome.
	campaignUnsure bool
	// sessionsTimeout is the timeout of the next read of the sessions, or 0 if the last one has not timed out.
	sessionsTimeout time.Duration
	// layout is the store's layout at the last computation. layoutAt is the time of the next comparison
	// with it, or 0 if none is scheduled.
	layout    layout
	layoutAt  time.Duration
	balancing balancing

	// authorityBackAt is when this node last established or regained contact with the authority.
	// Members whose health checks are not passing keep their shards until keepUntil.
	authorityBackAt, keepUntil time.Duration
	missing                    missingMembers
	// sessionless holds the members that have a passing health check but no session, with the time
	// at which the missing session was first noticed.
	sessionless map[cluster.Incarnation]time.Duration

	// establish is set if there is no cluster record and this node has to write one.
	establish, establishing bool
	establishAt             time.Duration
	// outdated is the index of a record that this node has to replace, or 0; see dropOutdated.
	outdated uint64

	// raising is set while this node writes a higher protocol version into the cluster record. The
	// next try does not start before raiseAt.
	raising bool
	raiseAt time.Duration
}

// resetMissing starts a grace period for missing members. After the authority has been unavailable
// or has lost its data, a live member can appear to be missing.
func (p *placementState) resetMissing(c *core) {
	p.authorityBackAt = c.now()
	p.sessionless = nil
	p.recompute = true
	p.missing.reset(p.authorityBackAt)
}

// read applies the placement from a table.
func (p *placementState) read(c *core, read cluster.Placement) {
	if read.Index == p.index && (read.Index != 0) == p.present {
		return
	}
	if c.table.Index < p.writtenIndex && !c.table.IndexReset && c.now() < p.writtenAt+writeRetry {
		return // the table predates this node's last write
	}
	p.index = read.Index
	p.recompute = true
	p.newer = false
	p.present = read.Index != 0
	if !p.present {
		return // the last known placement still applies, and the leader writes that placement again
	}
	r, err := placement.Decode(read.Value, c.ctl.record.Shards)
	switch {
	case err == nil:
		p.adopt(c, r)
	case errors.Is(err, placement.ErrDamaged):
		c.ctl.cfg.Logger.Error("the placement is damaged and will be rewritten", slog.Any("err", err))
		p.present = false
	default:
		c.ctl.cfg.Logger.Error("the placement cannot be read", slog.Any("err", err))
		p.newer = true
	}
}

func (p *placementState) adopt(c *core, r *placement.Record) {
	wasPlaced := c.isPlaced()
	p.known, p.present = r, true
	if c.isPlaced() {
		c.health.displacedAt = 0
	} else if wasPlaced {
		c.health.displacedAt = c.now()
	}
	p.reapply, c.moves.pending = true, true
	p.missing.scheduleProbe(c.now())
	c.measureCluster()
}

// due returns the time at which work is next due if no event arrives.
func (p *placementState) due() time.Duration {
	due := earliest(p.campaignAt, p.establishAt, p.missing.probeAt)
	// While a call is in flight, the call's result triggers the next cycle.
	if p.leader && !p.writing {
		due = earliest(due, p.writeAt, p.keepUntil, p.layoutAt, p.balancing.trialAt)
	}
	return due
}

// earliest returns the earliest time that is not zero, or never if there is none.
func earliest(times ...time.Duration) time.Duration {
	first := never
	for _, at := range times {
		first = min(first, cmp.Or(at, never))
	}
	return first
}

// applyPlacement tells the lease machine which shards are assigned to this node.
func (c *core) applyPlacement() {
	takes := c.acceptsShards()
	if !c.placement.reapply && takes {
		return
	}
	c.placement.reapply = false
	for shard := range c.want {
		s := uint32(shard)
		// A node that has accepted an offer takes the shard, even if it then has to hand the shard
		// over again. Any other node would have to wait for the lock-delay, and would have no copy
		// of the shard's states.
		_, offered := c.moves.offered[s]
		want := (offered && c.recordErr == nil) || (c.placement.known.Node(s) == c.ctl.cfg.Member.Name && (takes || c.serving[shard] != 0))
		if want != c.want[shard] {
			c.want[shard] = want
			c.do(c.m.Want(c.now(), s, want))
		}
	}
}

// acceptsShards reports whether this node accepts new shards.
func (c *core) acceptsShards() bool {
	return !c.status.skewed && !c.status.unmeasured && !c.status.filling && c.moves.leaving == nil && c.recordErr == nil
}

// lead writes the cluster record if the record is missing, and writes the placement if this node
// is the leader. If there is no leader, this node tries to become the leader.
func (c *core) lead(ctx context.Context) {
	p, now := &c.placement, c.now()
	p.campaignAt, p.establishAt = later(p.campaignAt, now), later(p.establishAt, now)
	able := c.session != "" && c.haveTable && c.recordErr == nil
	p.leader = able && !p.establish && c.table.Record != nil && c.table.Leader == c.session && c.members.Index != 0 && !p.newer
	if was := c.ctl.leads.Swap(p.leader); p.leader && !was {
		p.missing.scheduleProbe(now) // the leader probes more often than the other nodes
	}
	if !p.leader {
		p.writeAt, p.keepUntil = 0, 0
		p.sessionless, p.recompute = nil, true
	}
	switch {
	case !able:
	case p.establish:
		c.establish(ctx)
	case p.leader:
		c.computePlacement(ctx)
		c.raiseProtocol(ctx)
	case c.table.Record != nil && c.table.Leader == "" && !p.campaigning && !p.campaignUnsure && p.campaignAt == 0:
		c.campaign(ctx)
	}
}

// later returns the given time if it is in the future, and 0 otherwise.
func later(at, now time.Duration) time.Duration {
	if at > now {
		return at
	}
	return 0
}

// establish rewrites the cluster record from this node's knowledge after the authority was wiped.
func (c *core) establish(ctx context.Context) {
	p, ctl := &c.placement, c.ctl
	if p.establishing || p.establishAt != 0 {
		return
	}
	p.establishing = true
	want := c.record
	want.Index = p.outdated
	want.Restored = ctl.cfg.Record.Restored
	want.Rewritten = 0
	if p.outdated == 0 {
		want.Rewritten = time.Now().UnixMilli()
	}
	want.Base = cluster.BaseEpoch(clock.TimeOfDay(time.Now()), max(want.Base, ctl.epochs.highest()))
	ctl.cfg.Logger.WarnContext(ctx, "Consul has lost the cluster's record; writing it again", slog.Any("epoch", want.Base))
	ctl.running.Go(func() {
		ctx, cancel := context.WithTimeout(ctx, callTimeout)
		_, err := ctl.cfg.Authority.Establish(ctx, want)
		cancel()
		ctl.noteCall("establish", err)
		ctl.events.post(func(c *core) {
			p.establishing = false
			if err != nil {
				p.establishAt = c.now() + writeRetry
				c.ctl.cfg.Logger.WarnContext(ctx, "writing the cluster's record failed", slog.Any("err", err))
				return
			}
			p.establish = false // the next table shows whether the cluster record is missing again
			c.rereadTable()
		})
	})
}

// raiseProtocol updates the cluster record to the highest protocol version that all members
// support. Nodes that do not support this version can then no longer join.
func (c *core) raiseProtocol(ctx context.Context) {
	p, ctl, session, next := &c.placement, c.ctl, c.session, *c.table.Record
	least := ctl.cfg.Record.Protocol
	for _, m := range currentProcesses(c.members.List) {
		least = min(least, m.Protocol)
	}
	if least <= next.Protocol || p.raising || c.now() < p.raiseAt {
		return
	}
	p.raising, next.Protocol = true, least
	ctl.running.Go(func() {
		ctx, cancel := context.WithTimeout(ctx, callTimeout)
		err := ctl.cfg.Authority.PutRecord(ctx, session, next)
		cancel()
		ctl.noteCall("record", err)
		ctl.events.post(func(c *core) {
			p.raising, p.raiseAt = false, c.now()+writeRetry
			if err == nil {
				ctl.cfg.Logger.InfoContext(ctx, "raised the cluster's protocol version; all nodes must support the new version from now on", slog.Uint64("protocol", uint64(least)))
				c.rereadTable()
			}
		})
	})
}

// campaign tries to become the leader.
func (c *core) campaign(ctx context.Context) {
	ctl, session := c.ctl, c.session
	c.placement.campaigning = true
	ctl.running.Go(func() {
		ctx, cancel := context.WithTimeout(ctx, ctl.lockTimeout())
		leads, err := ctl.cfg.Authority.Lead(ctx, session)
		cancel()
		ctl.noteCall("lead", err)
		ctl.events.post(func(c *core) {
			c.placement.campaigning = false
			c.placement.campaignAt = c.now() + ctl.campaignPause()
			c.placement.recompute = true
			switch {
			case errors.Is(err, cluster.ErrSessionLost):
				c.sessionFoundLost(session)
			case errors.Is(err, context.DeadlineExceeded):
				c.placement.campaignUnsure = true
				c.rereadTable()
			case leads && session == c.session:
				c.table.Leader = session
			}
		})
	})
}

// computePlacement computes the placement, and starts writing the result if it differs from the
// current placement.
func (c *core) computePlacement(ctx context.Context) {
	p, now := &c.placement, c.now()
	if p.keepUntil != 0 && now >= p.keepUntil {
		p.keepUntil, p.recompute = 0, true
	}
	if at := p.balancing.trialAt; at != 0 && now >= at {
		p.balancing.trialAt, p.recompute = 0, true
	}
	if c.ctl.hasLayout() && now >= p.layoutAt {
		p.layoutAt = now + layoutEvery
		p.recompute = p.recompute || !c.ctl.layout().equal(p.layout)
	}
	if p.recompute && p.writeAt == 0 {
		p.writeAt = now + c.collectTime()
	}
	p.recompute = false
	if p.writing || p.writeAt == 0 || now < p.writeAt {
		return
	}
	p.writeAt = 0
	if c.nextPlacement() != p.known || !p.present || len(p.sessionless) > 0 || c.anyAbandoned() {
		c.askSessions(ctx)
	}
}

// nextPlacement returns the placement for the current members and the store's layout.
func (c *core) nextPlacement() *placement.Record {
	p := &c.placement
	p.layout = c.ctl.layout()
	if c.keepsTogether() {
		return p.known.NextOnOne(c.candidates(), p.layout.leader)
	}
	return p.known.NextByServer(c.candidates(), p.layout.servers)
}

// anyAbandoned reports whether any lock is free without having been handed over. The shard of such
// a lock may be assigned to a member that has a passing health check but no session.
func (c *core) anyAbandoned() bool {
	return slices.ContainsFunc(c.table.Locks, func(l cluster.ShardLock) bool {
		return l.Holder == "" && l.Value.Clean == cluster.CleanRelease{}
	})
}

// askSessions reads which members have a session, and passes the result to placeShards.
func (c *core) askSessions(ctx context.Context) {
	ctl := c.ctl
	timeout := cmp.Or(c.placement.sessionsTimeout, ctl.lockTimeout())
	c.placement.writing, c.placement.sessionsTimeout = true, 0
	ctl.running.Go(func() {
		try, cancel := context.WithTimeout(ctx, timeout)
		alive, err := ctl.cfg.Authority.Sessions(try)
		cancel()
		ctl.noteCall("sessions", err)
		ctl.events.post(func(c *core) {
			if errors.Is(err, context.DeadlineExceeded) {
				c.placement.sessionsTimeout = min(2*timeout, patientTimeout)
			}
			c.placeShards(ctx, alive, err)
		})
	})
}

// placeShards writes a placement that assigns new shards only to members with a session. Opening a
// session causes no event, so members without a session are checked again soon.
func (c *core) placeShards(ctx context.Context, alive map[cluster.Incarnation]bool, err error) {
	p := &c.placement
	p.writing = false
	if !p.leader {
		return
	}
	switch {
	case errors.Is(err, cluster.ErrDenied):
		alive = nil // the token lacks permission to read sessions
	case err != nil:
		p.writeAt = c.now() + writeRetry
		c.ctl.cfg.Logger.WarnContext(ctx, "reading the members' sessions failed; keeping the current placement", slog.Any("err", err))
		return
	}
	c.noteSessions(alive)
	next := c.nextPlacement()
	if len(p.sessionless) > 0 {
		p.writeAt = c.now() + sessionRetry
	}
	if p.present && (next == p.known || (c.onlyBalances(next) && !c.mayBalance(ctx))) {
		return
	}
	value, err := next.Encode()
	if err != nil {
		c.ctl.cfg.Logger.ErrorContext(ctx, "encoding the placement failed", slog.Any("err", err))
		return
	}
	c.writePlacement(ctx, next, value)
}

// noteSessions records the members that have a passing health check but no session, and so cannot
// acquire any lock. The argument "alive" is nil if the sessions are unknown.
func (c *core) noteSessions(alive map[cluster.Incarnation]bool) {
	sessionless := make(map[cluster.Incarnation]time.Duration)
	for _, m := range c.members.List {
		if alive == nil || !m.Passing || m.Incarnation == c.ctl.cfg.Member.Incarnation || alive[m.Incarnation] {
			continue
		}
		since, known := c.placement.sessionless[m.Incarnation]
		if !known {
			since = c.now()
			c.placement.missing.scheduleProbe(since) // the member's node may now count as missing
		}
		sessionless[m.Incarnation] = since
	}
	c.placement.sessionless = sessionless
}

func (c *core) collectTime() time.Duration {
	for _, m := range c.members.List {
		if m.Passing && m.State == cluster.Draining {
			return collectForLeave
		}
	}
	if c.status.requested == cluster.Draining {
		return collectForLeave
	}
	return collectFor
}

// candidates returns the members across which shards are placed.
//
// A missing member gets no new shards. The member keeps its current shards for a grace period, and
// after that period for as long as it reports that it is serving those shards. A missing member
// that fails its probes loses its shards early.
//
// A member without a session gets no new shards either. Such a member loses its shards after a
// period that is long enough for a running process to open a new session. If the member has been
// replaced by a later process, its node counts as missing instead.
func (c *core) candidates() []placement.Member {
	p := &c.placement
	self := c.ctl.self()
	members := []placement.Member{candidate(self)}
	for _, m := range c.members.List {
		since, sessionless := p.sessionless[m.Incarnation]
		ended := sessionless && c.now()-since > c.rejoinTime(m.Incarnation)
		if m.Passing && m.Incarnation != self.Incarnation && !ended && !c.replaced(&m) && c.admits(&m) {
			of := candidate(m)
			of.Cordoned = of.Cordoned || sessionless
			members = append(members, of)
		}
	}
	p.keepUntil = 0
	until := c.missingUntil()
	early := c.now() < until
	c.eachMissing(func(name string, _ uint32) {
		if (early || p.missing.serves(name)) && !p.missing.dead(name) {
			members = append(members, placement.Member{Name: name, Cordoned: true})
			if early {
				p.keepUntil = until
			}
		}
	})
	return members
}

// rejoinTime returns how long a member without a session keeps its shards. A member that leaves a challenge unanswered
// cannot reach the authority's servers, so they may never learn that its health check has failed.
func (c *core) rejoinTime(member cluster.Incarnation) time.Duration {
	if c.table.Challenge.Member == member {
		return c.ctl.cfg.CheckTTL
	}
	return cluster.SessionTTL/2 + c.ctl.cfg.CheckTTL
}

// candidate converts a member for package placement. A joining member cannot serve shards yet, so
// it is treated as draining, and the shards of its previous process go to other members.
func candidate(m cluster.Member) placement.Member {
	return placement.Member{
		Name: m.Name, Draining: m.State == cluster.Draining || m.State == cluster.Joining, Cordoned: m.State == cluster.Cordoned,
	}
}

func (c *core) writePlacement(ctx context.Context, next *placement.Record, value []byte) {
	ctl, session, index := c.ctl, c.session, c.placement.index
	c.placement.writing = true
	ctl.running.Go(func() {
		ctx, cancel := context.WithTimeout(ctx, ctl.lockTimeout())
		wrote, err := ctl.cfg.Authority.PutPlacement(ctx, session, index, value)
		cancel()
		ctl.noteCall("place", err)
		ctl.events.post(func(c *core) { c.placementDone(ctx, next, wrote, err) })
	})
}

func (c *core) placementDone(ctx context.Context, next *placement.Record, wrote uint64, err error) {
	p := &c.placement
	p.writing = false
	if err != nil {
		// The next table shows whether this write, or another node's, was applied.
		p.writeAt = c.now() + writeRetry
		c.ctl.cfg.Logger.Log(ctx, writeLevel(err), "writing the placement failed", slog.Any("err", err))
		return
	}
	c.ctl.stats.placements.Inc()
	c.ctl.cfg.Logger.InfoContext(ctx, "wrote a new placement", slog.Any("version", next.Version()))
	p.index = wrote
	p.writtenIndex, p.writtenAt = wrote, c.now()
	p.recompute = true
	p.adopt(c, next)
}
