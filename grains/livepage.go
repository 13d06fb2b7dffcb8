package grains

import (
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/values/feedpage"
	"github.com/quern-io/quern/internal/wire/invoke"
)

// This file implements invoke.GrainFollow, the read that gives a follower its next entries.

// pageBytes is the size at which a page is full.
const pageBytes = 64 << 10

// pageHandler returns the handler of invoke.GrainFollow. Like any read handler, it runs again off
// the shard if the entries that it needs are not in memory.
func (m *machine) pageHandler() *handler {
	return &handler{
		method: &method{kind: m.name, name: invoke.GrainFollow},
		encoded: func(_ *state, t *Turn, q *command, a *answer) (err error) {
			if scan, ok := feedpage.ParseScan(q.GetRequest()); ok {
				a.Reply, err = m.scanPage(&t.View, scan)
				return err
			}
			in, ok := feedpage.ParseRequest(q.GetRequest())
			if !ok {
				return failure.New(failure.InvalidCursor, "the request of %s/%s is malformed", m.name, invoke.GrainFollow)
			}
			feed, err := m.publicFeed(in.Feed)
			if err != nil {
				return err
			}
			as, err := feed.values.coder.form(q.GetEncoding())
			if err != nil {
				return failure.Wrap(err, failure.InvalidField, "cannot follow %s: %v", feed, err)
			}
			t.begin() // converting a value can run the user's code
			page, err := t.page(feed, in, as)
			t.end()
			a.Reply = page
			return err
		},
	}
}

// publicFeed returns the feed with the given name, or an error if that feed cannot be followed.
func (m *machine) publicFeed(name string) (*collection, error) {
	switch c := m.collection(name); {
	case c == nil:
		return nil, failure.New(failure.UnknownMethod, "%s has no feed named %.200q", m.name, name)
	case c.KeyType != "":
		return nil, failure.New(failure.NotPublic, "%s is a table, and only public feeds can be followed; watch a method that reads the table", c)
	case !c.public:
		return nil, failure.New(failure.NotPublic, "the feed %s is not public; declare it with Public to allow followers", c)
	default:
		return c, nil
	}
}

// page returns the page of a feed that a request asks for, with the values in the given encoding.
func (v *View) page(feed *collection, in feedpage.Request, as encoding) ([]byte, error) {
	n, last := v.extent(feed)
	cursor, trimmed := in.Cursor, last-n
	switch {
	case in.Start == feedpage.Oldest:
		cursor = trimmed
	case in.Start == feedpage.Newest:
		cursor = last
	case cursor > last:
		return nil, failure.New(failure.CursorAhead, "cannot follow %s of %.200q after entry %d: the feed has only reached entry %d", feed, v.key, cursor, last)
	case cursor < trimmed:
		return nil, failure.New(failure.CursorTrimmed, "cannot follow %s of %.200q after entry %d: the entries up to %d have been removed", feed, v.key, cursor, trimmed)
	case in.Time > 0 && v.replaced(feed, cursor, in.Time):
		return nil, failure.New(failure.CursorAhead, "cannot follow %s of %.200q after entry %d: a restore or an import has replaced the entry that had this number at %s",
			feed, v.key, cursor, time.UnixMilli(in.Time).UTC().Format(time.RFC3339Nano))
	}
	if cursor == last {
		return v.emptyPage(feed, in, cursor), nil
	}
	page, start := feedpage.Begin(cursor), cursor
	v.walk(feed, kind.AppendKeyUint(nil, cursor+1), kind.AtOrAbove, func(key, record []byte) bool {
		value, at, err := feed.values.recode(record, as)
		if err != nil {
			if cursor == start { // otherwise the follower first gets the entries that precede this one
				v.unreadable(feed, key, err)
			}
			return false
		}
		page = feedpage.AppendEntry(page, at, value)
		cursor++
		return cursor < last && len(page) < pageBytes
	})
	if cursor < last {
		feedpage.SetMore(page)
	}
	if in.AskVersion {
		page = feedpage.WithVersion(page, feed.values.version)
	}
	return page, nil
}

// emptyPage returns the reply to a follower that is up to date. If the entry at the cursor has been
// removed, the cursor gets the current time.
func (v *View) emptyPage(feed *collection, in feedpage.Request, cursor uint64) []byte {
	if in.Time == feedpage.AskTime && cursor > 0 {
		at, stored := v.timeOf(feed, cursor)
		if !stored {
			at = v.turn.Seen()
		}
		if at > 0 { // an imported entry may have no time
			return feedpage.Position(cursor, at)
		}
	}
	if in.Start == feedpage.After {
		return nil
	}
	return feedpage.Begin(cursor)
}

// replaced reports whether a cursor with the given time belongs to another history of the feed.
func (v *View) replaced(feed *collection, cursor uint64, at int64) bool {
	if appended, stored := v.timeOf(feed, cursor); stored {
		return appended != at
	}
	lost, err := v.access.entries.Lost(at)
	v.access.check(err)
	return lost
}

// timeOf returns when an entry was appended. It returns false if the entry has been removed.
func (v *View) timeOf(feed *collection, seq uint64) (at int64, stored bool) {
	record, stored, err := v.feed(feed, true).Read(seq)
	v.access.check(err)
	e, err := kind.ParseEntry(record)
	return e.Time, stored && err == nil
}
