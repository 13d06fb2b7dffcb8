package controller

import (
	"context"
	"log/slog"
	"time"

	"github.com/quern-io/quern/cluster"
)

const (
	// maxProbeFailures is the number of consecutive failed probes after which a member counts as
	// dead.
	maxProbeFailures = 2
	// probeEvery is the interval between probes of one member, probeTimeout bounds one probe, and
	// maxProbes limits the concurrent probes.
	probeEvery   = 500 * time.Millisecond
	probeTimeout = 500 * time.Millisecond
	maxProbes    = 32
	// maxLastSeen limits the size of missingMembers.lastSeen.
	maxLastSeen = 4096
)

// missingMembers tracks the members that have shards but whose health checks are not passing
// shortly after an outage of the authority. The checks of members that are still running will pass
// again, so missing members keep their shards for a while. Every node probes the missing members,
// because any node may become the next leader. In a large cluster, the nodes other than the leader
// probe less often.
type missingMembers struct {
	// lastSeen maps each node's name to its current process, as far as this node knows.
	lastSeen map[string]cluster.Member
	// probes holds the probes since the authority came back, by node name. inFlight counts the
	// probes that have no result yet. probeAt is when probeMissing is next due, or 0 if no call is
	// scheduled.
	probes   map[string]*probeState
	inFlight int
	probeAt  time.Duration
}

// probeState is the state of the probes of one member.
type probeState struct {
	inFlight bool
	started  time.Duration // when the last probe started
	failures int           // consecutive failures
	serves   bool          // whether the member reports that it is serving shards
}

// reset discards all probe results, because probes that failed while this node was cut off prove
// nothing.
func (a *missingMembers) reset(now time.Duration) {
	a.probes, a.probeAt = make(map[string]*probeState), now
}

// dead reports whether a member has failed maxProbeFailures probes in a row.
func (a *missingMembers) dead(name string) bool {
	q := a.probes[name]
	return q != nil && q.failures >= maxProbeFailures
}

// serves reports whether a member says that it is still serving without the authority.
func (a *missingMembers) serves(name string) bool {
	q := a.probes[name]
	return q != nil && q.serves
}

// rememberMembers records the current process of each node. A process that is no longer listed is
// kept until another process of the same node has a passing health check, because the authority may
// merely have lost the entry in a wipe or restore.
func (c *core) rememberMembers() {
	a, list := &c.placement.missing, c.members.List
	if a.lastSeen == nil || len(a.lastSeen)+len(list) > maxLastSeen {
		a.lastSeen = make(map[string]cluster.Member)
	}
	listed := make(map[cluster.Incarnation]bool, len(list))
	for i := range list {
		listed[list[i].Incarnation] = true
	}
	for _, m := range currentProcesses(list) {
		if last, found := a.lastSeen[m.Name]; m.Passing || !found || listed[last.Incarnation] {
			a.lastSeen[m.Name] = m
		}
		if m.Passing && !c.replaced(&m) {
			delete(a.probes, m.Name)
		}
	}
	a.probeAt = c.now()
}

// eachMissing calls yield with the name and first shard of each member that has shards and whose
// health check is not passing. A member counts as missing even if its check was passing at some
// point after the outage, because at first the authority reports the health status from before the
// outage.
func (c *core) eachMissing(yield func(name string, shard uint32)) {
	p := &c.placement
	seen := map[string]bool{"": true, c.ctl.cfg.Member.Name: true}
	for _, m := range c.members.List {
		seen[m.Name] = seen[m.Name] || (m.Passing && !c.replaced(&m))
	}
	for shard := range c.ctl.record.Shards {
		if name := p.known.Node(shard); !seen[name] {
			seen[name] = true
			yield(name, shard)
		}
	}
}

// missingUntil returns the time until which missing members keep their shards.
func (c *core) missingUntil() time.Duration {
	return c.placement.authorityBackAt + c.delay() + 2*c.ctl.cfg.CheckTTL
}

// probeMissing probes the missing members if probes are due.
func (c *core) probeMissing(ctx context.Context) {
	a, now := &c.placement.missing, c.now()
	if a.probeAt == 0 || now < a.probeAt {
		return
	}
	a.probeAt = 0
	if c.ctl.cfg.Peers == nil || c.session == "" || !c.haveTable || c.members.Index == 0 {
		return // the event that supplies the missing information also schedules the next probes
	}
	every := probeEvery
	if !c.placement.leader {
		every = c.ctl.stretch(probeEvery)
	}
	c.eachMissing(func(name string, shard uint32) {
		m, met := a.lastSeen[name]
		if !met || (now >= c.missingUntil() && !a.serves(name)) {
			return
		}
		if c.replaced(&m) {
			m = c.latest[name]
		}
		q := a.probes[name]
		if q == nil {
			q = &probeState{started: -never}
			a.probes[name] = q
		}
		switch next := q.started + every; {
		case q.inFlight || q.failures >= maxProbeFailures:
		case now < next:
			a.scheduleProbe(next)
		case a.inFlight < maxProbes: // at the limit, this probe is scheduled when another probe finishes
			c.probe(ctx, m, shard, q)
		}
	})
}

// scheduleProbe makes probeMissing due no later than the given time.
func (a *missingMembers) scheduleProbe(at time.Duration) {
	if a.probeAt == 0 || at < a.probeAt {
		a.probeAt = at
	}
}

// probe asks a member about one of that member's shards. The probe succeeds if the member returns
// any result. The probe fails on an error, or if another incarnation responds at the member's
// address.
func (c *core) probe(ctx context.Context, m cluster.Member, shard uint32, q *probeState) {
	ctl := c.ctl
	q.inFlight, q.started = true, c.now()
	c.placement.missing.inFlight++
	serves := q.serves // keep the last value if the member does not answer Serves
	ctl.running.Go(func() {
		ctx, cancel := context.WithTimeout(ctx, probeTimeout)
		_, err := ctl.cfg.Peers.Highest(ctx, m, ctl.cfg.Member.Incarnation, []uint32{shard})
		if err == nil && ctl.cfg.Witness {
			if says, err := ctl.cfg.Peers.Serves(ctx, m); err == nil {
				serves = says
			}
		}
		cancel()
		ctl.events.post(func(c *core) { c.probeDone(m, q, serves, err) })
	})
}

// probeDone handles the result of a probe, even if the probe is no longer relevant.
func (c *core) probeDone(m cluster.Member, q *probeState, serves bool, err error) {
	a := &c.placement.missing
	a.inFlight--
	a.scheduleProbe(c.now())
	q.inFlight = false
	if err == nil {
		c.placement.recompute = c.placement.recompute || q.serves != serves
		q.failures, q.serves = 0, serves
		return
	}
	q.failures++
	if q.failures == maxProbeFailures && a.probes[m.Name] == q {
		c.placement.recompute = true
		c.ctl.cfg.Logger.Info("missing member is not responding; moving its shards to other nodes", slog.String("node", m.Name), slog.Any("err", err))
	}
}
