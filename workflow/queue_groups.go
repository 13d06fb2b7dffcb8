package workflow

import (
	"cmp"
	"fmt"
	"time"
)

// This file decides which job starts next.

const (
	paceBurst   = 200_000 // microseconds; twice the precision of reminders
	longestPace = 365 * 24 * time.Hour
)

// checkLimit returns an error unless the queue can keep a limit.
func (k *queueKind) checkLimit(l Limit) error {
	switch {
	case l.Running > jobTasks && k.function != nil:
		return fmt.Errorf("too many running jobs for a queue with a function: %d, limit %d; use several keys, or workers", l.Running, jobTasks)
	case l.Running < 0 || l.Starts < 0 || l.Per < 0:
		return fmt.Errorf("invalid limit %+v: no field may be negative", l)
	case l.Starts > 0 && (l.Per < time.Millisecond || l.Per > longestPace):
		return fmt.Errorf("invalid limit of %d starts per %v: Per must be between 1ms and 365 days", l.Starts, l.Per)
	default:
		return nil
	}
}

// gap returns the microseconds between two starts.
func (l Limit) gap() int64 {
	if l.Starts == 0 {
		return 0
	}
	return (l.Per.Microseconds()-1)/int64(l.Starts) + 1
}

func (l Limit) isFull(running int) bool { return l.Running != 0 && running >= l.Running }

// pace is the time of the latest start if all starts had been spread evenly, in Unix microseconds (the
// generic cell rate algorithm). Unlike the time of the next start, it stays right if the limit changes.
// The arguments and results of its methods are milliseconds.
type pace int64

// nextAt returns the earliest time of the next start.
func (p pace) nextAt(l Limit) int64 {
	if l.Starts == 0 {
		return 0
	}
	early := max(0, paceBurst-l.gap())
	return (int64(p) + l.gap() - early + 999) / 1000
}

// idleAt returns the time from which the earlier starts no longer matter.
func (p pace) idleAt(l Limit) int64 { return (int64(p) + l.gap() + 999) / 1000 }

func (p pace) started(l Limit, now int64) pace { return max(p+pace(l.gap()), pace(now*1000)) }

// clamp returns p, unless only a clock that was ahead can have produced it.
func (p pace) clamp(now int64) pace { return min(p, pace(now*1000+paceBurst)) }

func (q *queueTurn) totalLimit() Limit {
	if q.s.Limit != nil {
		return *q.s.Limit
	}
	return q.limits.Total
}

func (q *queueTurn) groupLimit(name string) Limit {
	if l, ok := q.overrides.Get(q.t, name); ok {
		return l
	}
	return q.limits.Group
}

func (q *queueTurn) group(name string) groupState {
	g, _ := q.groups.Get(q.t, name)
	return g
}

// review stores a group, after a change of it or of its limit. A group that may start a job keeps
// its place in the rotation, or joins at the end. An idle group is removed.
func (q *queueTurn) review(name string, g groupState) {
	limit := q.groupLimit(name)
	g.Pace = g.Pace.clamp(q.now)

	canStart := g.Head != "" && !limit.isFull(g.Running)
	if !q.limits.Ordered || (g.Current != "" && !q.isCurrent(name, g.Current)) {
		g.Current = ""
	}
	if q.limits.Ordered {
		canStart = canStart && g.Running == 0 && (g.Current == "" || q.isDue(g.Current))
	}
	idle := g.Head == "" && g.Running == 0 && g.Current == ""
	var at int64
	if canStart {
		at = g.Pace.nextAt(limit)
	} else if idle {
		at = g.Pace.idleAt(limit)
	}
	if at <= q.now {
		at = 0
	}
	q.setTimer(&g.Timer, at, queueTimer{Of: timerGroup, Name: name})

	ready := canStart && at == 0
	if !ready || g.Place.Urgency != g.Rank.Urgency {
		q.leaveRotation(&g)
	}
	if ready && g.Place.Seq == 0 {
		g.Place = rank{g.Rank.Urgency, q.nextSeq()}
		q.rotation.Put(q.t, g.Place, name)
	}
	if idle && at == 0 {
		q.groups.Delete(q.t, name)
	} else {
		q.groups.Put(q.t, name, g)
	}
}

// isCurrent reports whether a job still holds up its group. In a queue that version 0.5.0 has stored, a job of
// another group may have taken its ID.
func (q *queueTurn) isCurrent(group, id string) bool {
	j, table := q.find(q.t, id)
	if table == nil { // the job may be between two tables
		return q.bodies.Has(q.t, id)
	}
	return j.Group == group
}

func (q *queueTurn) isDue(id string) bool {
	j, _ := q.waiting.Get(q.t, id)
	return j.Since != 0
}

// groupRules returns a value that changes whenever the groups must be placed again.
func (k *queueKind) groupRules() Limit {
	rules := k.limits.Group
	if k.limits.Ordered {
		rules.Running = -1
	}
	return rules
}

func (q *queueTurn) leaveRotation(g *groupState) {
	if g.Place.Seq != 0 {
		q.rotation.Delete(q.t, g.Place)
		g.Place = rank{}
	}
}

// restoreTurn moves a group back to its former place in the rotation, if it has left and joined again in this turn.
func (q *queueTurn) restoreTurn(name string, former rank) {
	g := q.group(name)
	if former.Seq == 0 || g.Place.Seq <= former.Seq || g.Place.Urgency != former.Urgency {
		return
	}
	q.leaveRotation(&g)
	g.Place = former
	q.rotation.Put(q.t, former, name)
	q.groups.Put(q.t, name, g)
}

// sweep reviews some of the groups that were placed by other rules.
func (q *queueTurn) sweep() {
	from := q.s.Sweep
	if from == nil {
		return
	}
	q.s.Sweep = nil
	reviewed := 0
	for name, g := range q.groups.From(q.t, *from) {
		if reviewed == queueBatch {
			q.s.Sweep = &name
			return
		}
		reviewed++
		q.review(name, g)
	}
}

// nextStart returns the time from which the total limit lets a job start. It reports false if more than
// time has to pass for that.
func (q *queueTurn) nextStart() (at int64, ok bool) {
	limit, running := q.totalLimit(), q.running.Len(q.t)
	if q.s.Paused || q.rotation.Len(q.t) == 0 || limit.isFull(running) || q.tasksAreFull(running) {
		return 0, false
	}
	return q.s.Pace.nextAt(limit), true
}

// next returns the job that may start now, or nil if there is none or the turn has done enough.
func (q *queueTurn) next() *jobState {
	for q.left > 0 && q.sent <= maxValueBytes {
		if at, ok := q.nextStart(); !ok || at > q.now {
			break
		}
		q.left--
		_, name, _ := firstEntry(q.rotation.All(q.t))
		if q.s.Sweep != nil { // a lower limit holds at once
			q.review(name, q.group(name))
			if _, first, ok := firstEntry(q.rotation.All(q.t)); !ok || first != name {
				continue
			}
		}
		g := q.group(name)
		j, _ := jobIn(q.t, q.waiting, cmp.Or(g.Current, g.Head))
		if !q.hasExpired(j) {
			return j
		}
		q.stop(j)
	}
	return nil
}
