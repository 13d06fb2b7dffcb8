package controller

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/internal/sys/wake"
)

// An agent reports a failed health check with the member's token. If that token was deleted when the process exited,
// the check stays passing, and only the end of the session shows that the process is gone. The leader takes the shards
// of such a member; see noteSessions. This file finds those members for the View of every node.

// departureEvery is the interval between two reads of the sessions, while a passing member has no shards.
const departureEvery = 3 * time.Second

// watchDepartures tells the loop which members had no session in two reads in a row, until ctx is done.
func (ctl *Controller) watchDepartures(ctx context.Context) {
	var lacked, departed map[cluster.Incarnation]bool
	for wake.After(ctl.stretch(departureEvery), ctx.Done()) {
		lacks := ctl.lackSessions(ctx, departed)
		twice := maps.Clone(lacks)
		maps.DeleteFunc(twice, func(member cluster.Incarnation, _ bool) bool { return !lacked[member] })
		if !maps.Equal(twice, departed) {
			ctl.events.post(func(c *core) { c.departed, c.dirty = twice, true })
		}
		lacked, departed = lacks, twice
	}
}

// lackSessions returns the other members that are passing or have departed, and have neither shards nor a session. It
// returns none if the sessions cannot be read.
func (ctl *Controller) lackSessions(ctx context.Context, departed map[cluster.Incarnation]bool) map[cluster.Incarnation]bool {
	v := ctl.View()
	idle := make(map[cluster.Incarnation]bool)
	for i, owned := range v.Owned() {
		m := &v.Members[i]
		if owned == 0 && (m.Passing || departed[m.Incarnation]) && m.Incarnation != v.Self.Incarnation {
			idle[m.Incarnation] = true
		}
	}
	if len(idle) == 0 || !v.Fresh {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, ctl.lockTimeout())
	defer cancel()
	alive, err := ctl.cfg.Authority.Sessions(ctx)
	ctl.noteCall("sessions", err)
	if err != nil {
		return nil
	}
	maps.DeleteFunc(idle, func(member cluster.Incarnation, _ bool) bool { return alive[member] })
	return idle
}

// withDepartures returns the list with the departed members marked as not passing, unless they own a shard again.
func (c *core) withDepartures(list []cluster.Member) []cluster.Member {
	if len(c.departed) == 0 {
		return list
	}
	list = slices.Clone(list)
	for i := range list {
		m := &list[i]
		if c.departed[m.Incarnation] && !slices.ContainsFunc(c.routes, func(r Route) bool { return r.Member == m.Incarnation }) {
			m.Passing = false
		}
	}
	return list
}
