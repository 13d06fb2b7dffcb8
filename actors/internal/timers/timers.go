package timers

import (
	"bytes"
	"context"
	"log/slog"
	"sync/atomic"

	"github.com/quern-io/quern/actors/internal/commit"
	"github.com/quern-io/quern/actors/internal/host"
	"github.com/quern-io/quern/actors/internal/record"
)

// The number of timers on the first page of a sweep, and on each page of its backlog.
const (
	firstPage   = 16
	backlogPage = 128
)

// immediately is a due time that has always passed.
const immediately = 1

// Shard is the activation to which a [Table] belongs.
type Shard interface {
	host.Shard
	// Fire queues the turn of a timer that is due. The shard may keep t.
	Fire(t *record.TimerKey)
	// FireAwaited queues the turns of the due timers for which calls are waiting, ahead of the backlog.
	FireAwaited()
	// MayFire reports whether a queued turn can still run, now or when the shard serves again.
	MayFire() bool
	// Crowded reports whether turns are queued or wait for the store, so that the next page should wait.
	Crowded() bool
	// Queued returns the number of timers that have fired, and whose turns wait for the shard, for a processor or for room in a commit.
	Queued() int
	// Loads returns how many grains the shard has finished loading, and how many it has begun to load.
	Loads() (ended, requested uint64)
}

// Table is the timer table of one activation. Its methods must be called in a turn, unless they say
// otherwise. Times are by the shard's clock, and 0 means never.
type Table struct {
	shard Shard
	place *Place
	// cursor is the timer at which the sweep continues after a full page, even if nothing on that page
	// could run. It is nil if there is no backlog.
	cursor *record.TimerKey
	// next is a lower bound of the earliest due time, apart from the timers that have fired.
	next atomic.Int64
	// reading is set while a page is being read.
	reading bool
	// restart is set if Again was called during that read, so that the sweep must start over.
	// Invariant: it is set only while reading is set.
	restart bool
	// lastLoad is the number of grains that must be loaded before the next page. It is yet to be determined if fresh is set.
	lastLoad uint64
	fresh    bool
	// refused is set from a rollback until the next sweep; see BackingOff.
	refused bool
	// committing is the due time of the earliest timer in the commit in flight.
	// Invariant: it is 0 unless a commit is in flight.
	committing int64
	// missed is the due time of the earliest timer that the current sweep may not see, because the timer
	// reaches the store after its part of the table has been read.
	missed int64

	// Invariant: the due time of every stored timer is in one of these sets. A time enters uncommitted with
	// Put, moves to committed with its commit, and moves to occupied when the next read starts. It leaves
	// only if a read finds no such timer, so a read never removes the time of a timer that it could not see.
	uncommitted, committed, occupied spans
	// readAt is the time at which the latest read started.
	readAt int64
}

// Init attaches the table to its activation, and to the shard's place in the backlog.
func (t *Table) Init(shard Shard, place *Place) {
	t.shard = shard
	t.place = place
	place.table = t
	t.committed.add(span{0, forever}, 0)
}

// Audit returns the name of a field whose invariant does not hold, or "". The argument reports whether
// a commit is in flight.
func (t *Table) Audit(committing bool) string {
	switch {
	case t.committing != 0 && !committing:
		return "timers.committing"
	case t.restart && !t.reading:
		return "timers.restart"
	default:
		return ""
	}
}

// Start asks for a first sweep, when the shard begins to serve.
func (t *Table) Start() { t.next.Store(immediately) }

// Next returns the time at which Sweep should be called, or 0. Any goroutine may call it.
func (t *Table) Next() int64 { return t.next.Load() }

// Busy reports whether a page is being read, or waits to be read.
func (t *Table) Busy() bool { return t.reading || t.place.queued }

// HasBacklog reports whether the current sweep has further pages.
func (t *Table) HasBacklog() bool { return t.cursor != nil }

// BackingOff reports whether messages must wait for the next sweep, after a refused commit. The rollback
// has returned the processed messages to their inboxes, so without this delay the shard would spin if the
// store kept refusing commits.
func (t *Table) BackingOff() bool { return t.refused }

// Put adds a timer to the commit that is starting.
func (t *Table) Put(b *commit.Buffer, timer record.TimerKey) {
	add(b, timer, false)
	due := max(timer.Due, 0)
	t.uncommitted.add(span{due, due}, t.readAt)
	t.committing = host.Earlier(t.committing, timer.Due)
	t.SweepAt(timer.Due)
}

// Delete adds the deletion of a timer to the commit that is starting.
func (*Table) Delete(b *commit.Buffer, timer record.TimerKey) { add(b, timer, true) }

func add(b *commit.Buffer, timer record.TimerKey, remove bool) {
	start := len(b.Arena)
	b.Arena = record.AppendTimerKey(b.Arena, timer.Due, timer.Class, timer.Kind, timer.Key)
	b.Add(start, len(b.Arena), remove)
}

// Committed records that the timers of the commit are now visible to reads.
func (t *Table) Committed() {
	t.committing = 0
	t.committed.take(&t.uncommitted, t.readAt)
}

// Rollback restarts the sweep, so that it finds the timers whose turns have been undone.
func (t *Table) Rollback() {
	t.committing = 0
	t.Again()
	t.refused = true
}

// Again makes the next sweep start from the beginning of the table, as soon as possible.
func (t *Table) Again() {
	t.committed.add(span{0, forever}, t.readAt)
	t.cursor = nil
	t.restart = t.reading
	t.next.Store(immediately)
}

// SweepAt schedules a sweep for the given time. If a timer's turn leaves the timer in the table, the
// timer is certain to fire again only if that turn schedules a sweep.
func (t *Table) SweepAt(at int64) {
	if t.reading || t.cursor != nil {
		t.missed = host.Earlier(t.missed, at)
	}
	t.next.Store(host.Earlier(t.next.Load(), at))
}

// Sweep starts to read the timers that are due, or keeps the current sweep going.
func (t *Table) Sweep() {
	t.refused = false
	if t.cursor == nil && !t.saturated() {
		t.startRead()
		return
	}
	t.fallBehind()
	if t.shard.Serving() {
		t.shard.FireAwaited()
	}
}

// saturated reports whether a page of timers waits for its turns or for its grains. Further timers then stay in the store.
func (t *Table) saturated() bool {
	ended, requested := t.shard.Loads()
	return t.shard.Queued() >= backlogPage || ended < min(requested, t.lastLoad)
}

// startRead starts to read the next page.
func (t *Table) startRead() {
	s := t.shard
	if !s.Serving() || t.reading || s.Stopping() {
		return
	}
	if t.cursor == nil {
		t.missed = 0
	}
	t.missed = host.Earlier(t.missed, t.committing)
	t.reading = true
	now := s.Now()
	t.readAt = now
	t.occupied.take(&t.committed, now)
	occupied, cursor := t.occupied, t.cursor // neither is modified during the read
	s.Read(func(ctx context.Context) func() {
		p, err := readPage(ctx, s, occupied, cursor, now)
		return func() { t.fire(p, err) }
	})
}

// page is the result of one read.
type page struct {
	due []record.TimerKey
	// cursor is the first timer of the next page, or nil if this is the last page.
	cursor *record.TimerKey
	// next is a lower bound of the due times after this page, or 0 if no timer follows.
	next int64
	// occupied is Table.occupied without the times at which the read has found no timer.
	occupied spans
}

// readPage returns at most one page of due timers, starting at the cursor, or at the start of the
// table if the cursor is nil. It reads only the occupied parts of the table.
func readPage(ctx context.Context, s host.Shard, occupied spans, cursor *record.TimerKey, now int64) (page, error) {
	var p page
	var start []byte
	limit := firstPage
	if cursor != nil {
		start = record.AppendTimerKey(nil, cursor.Due, cursor.Class, cursor.Kind, cursor.Key)
		limit = backlogPage
		p.occupied = occupied.clip(span{0, cursor.Due})
		occupied = occupied.clip(span{cursor.Due, forever})
	}
	ended := false
	visit := func(key, _ []byte) bool {
		timer, err := record.ParseTimerKey(key)
		switch {
		case err != nil:
			s.Log().ErrorContext(ctx, "timer record ignored", slog.Any("shard", s.ID()), slog.Any("err", err), host.Damaged)
		case timer.Due > now:
			p.next, ended = timer.Due, true
		case len(p.due) == limit:
			p.cursor = new(timer)
			p.next, ended = timer.Due, true
		default:
			p.due = append(p.due, timer)
			p.occupied.add(span{timer.Due, timer.Due}, now)
		}
		return !ended
	}
	for _, part := range occupied.list {
		from, to := part.keys()
		if bytes.Compare(from, start) < 0 {
			from = start
		}
		if part.first > now {
			p.next, ended = part.first, true
		} else if err := host.Scan(ctx, s, from, to, visit); err != nil {
			return page{}, err
		}
		if ended {
			unread := occupied.clip(span{p.next, forever})
			p.occupied.take(&unread, now)
			break
		}
	}
	return p, nil
}

// fire handles a page that has been read.
func (t *Table) fire(p page, err error) {
	s := t.shard
	if !s.MayFire() {
		return
	}
	t.reading = false
	if err != nil {
		s.ReadFailed("cannot read timers", err)
		t.Again()
		return
	}
	if t.restart {
		t.restart = false
		p.cursor = nil
		p.next = immediately
	}
	t.occupied = p.occupied
	ended, requested := s.Loads()
	t.cursor, t.fresh = p.cursor, p.cursor != nil || requested-ended >= backlogPage
	next := host.Earlier(p.next, t.missed)
	if p.cursor != nil {
		next = s.Now()
	}
	t.next.Store(next)
	for i := range p.due {
		s.Fire(&p.due[i])
	}
}
