package grains

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
)

// This file handles kind.Visit, with which the runtime migrates a grain, sets the reminders of its feeds, and gives
// it a state if it has only entries.

// A turn examines at most visitEntries entries, or visitBytes of their records.
const (
	visitEntries = 400
	visitBytes   = 512 << 10
)

// Versions implements kind.Indexer.
func (m *machine) Versions() string {
	all := []string{fmt.Sprintf("state=%d", m.states.version)}
	for _, c := range m.migrated() {
		all = append(all, fmt.Sprintf("%s=%d", c.Name, c.values.version))
	}
	return strings.Join(all, " ")
}

// migrated returns the collections that can have entries of earlier versions, in the order of their names.
func (m *machine) migrated() []*collection {
	all := slices.DeleteFunc(slices.Clone(m.collections), func(c *collection) bool { return c.values.version == 1 })
	slices.SortFunc(all, func(a, b *collection) int { return cmp.Compare(a.Name, b.Name) })
	return all
}

// Outdated implements kind.Indexer. A record that cannot be read counts as outdated, so that its visit
// reports the cause.
func (m *machine) Outdated(record []byte) (state, entries bool) {
	record, marked := kind.CutMark(record)
	if len(record) > 0 {
		e, err := m.envelope(record)
		state = err != nil || e.Version != m.states.version
	}
	return state, marked && len(m.migrated()) > 0
}

// visit runs one turn of a visit.
func (s *state) visit(t *kind.Turn, v *kind.Visit, a *answer) (changed bool, err error) {
	changed, err = s.rewrite(t, v, a)
	if err != nil || len(v.Position) > 0 || t.Entries == nil {
		return changed, err
	}
	shared := s.sharedState
	shared.remindVisited(t)
	if !s.Absent() || !shared.hasEntries(t) {
		return changed, nil
	}
	if err := shared.remember(s); err != nil {
		return false, err
	}
	return s.create(t)
}

// rewrite rewrites what a visit asks for. Opening the state converts it, and reporting a change stores it.
func (s *state) rewrite(t *kind.Turn, v *kind.Visit, a *answer) (changed bool, err error) {
	if !v.State && !v.Entries {
		return false, nil
	}
	if err := s.Open(t); err != nil {
		return false, err
	}
	if t.Ended != nil {
		_, err = s.end(t, a)
	} else if v.Entries {
		err = s.visitEntries(t, v, a)
	}
	if err != nil || !v.State {
		return false, err
	}
	return true, s.checkUpgraded(t)
}

// visitEntries rewrites some entries like an ordinary handler, which runs again if it misses.
func (s *state) visitEntries(t *kind.Turn, v *kind.Visit, a *answer) error {
	shared, q := s.sharedState, &command{Method: "a migration", Request: v.Position}
	rewrite := func(t *Turn, q *command, a *answer) {
		t.begin()
		a.Reply = t.rewriteEntries(shared.migrated(), q.GetRequest())
		t.end()
	}
	seen, own := s.face(t), new(answer) // a handler that hangs must not keep the reply
	err := seen.try(func() error {
		rewrite(seen, q, own)
		return nil
	})
	if errors.Is(err, kind.ErrMiss) {
		return s.runAgain(t, q, true, func(_ *state, t *Turn, q *command, a *answer) error {
			rewrite(t, q, a)
			return nil
		})
	}
	a.Reply = own.GetReply()
	return err
}

// checkUpgraded checks that a converted state can be stored, and read again.
func (s *state) checkUpgraded(t *kind.Turn) error {
	if s.empty() {
		return nil
	}
	size, err := s.sharedState.form.plan.Settle(s.value())
	if err != nil {
		return failure.Wrap(err, failure.HandlerFailed, "the upgraded state of %s/%s has %v", s.sharedState.name, t.Key(), err)
	}
	return s.grow(t, size)
}

// rewriteEntries rewrites some of the entries that have earlier versions. A position is the index of a
// collection, followed by the first key to examine. The result is the next position, or nil at the end.
func (v *View) rewriteEntries(collections []*collection, position []byte) (next []byte) {
	first, from := 0, []byte(nil)
	if index, key, ok := kind.CutKeyUint(position); ok {
		first, from = int(index), key
	}
	entries, size := 0, 0
	for i := first; i < len(collections) && next == nil; i++ {
		c := collections[i]
		v.walkStored(c, from, func(key, record []byte) bool {
			if entries == visitEntries || size >= visitBytes {
				next = append(kind.AppendKeyUint(nil, uint64(i)), key...)
				return false
			}
			entries++
			size += len(record) + v.rewriteEntry(c, bytes.Clone(key), record)
			return true
		})
		from = nil
	}
	return next
}

// walkStored is like walk, but includes the trimmed entries that a feed keeps for its subscribers.
func (v *View) walkStored(c *collection, from []byte, visit func(key, record []byte) bool) {
	if c.KeyType != "" {
		v.walk(c, from, kind.AtOrAbove, visit)
		return
	}
	feed := v.feed(c, true)
	if feed == nil {
		return
	}
	first, _, _ := kind.CutKeyUint(from)
	for seq := max(first, feed.Oldest()); seq <= feed.Last(); seq++ {
		record, ok, err := feed.Read(seq)
		if !v.access.check(err) || (ok && !visit(kind.AppendKeyUint(nil, seq), record)) {
			return
		}
	}
}

// rewriteEntry stores an entry in the current version, unless it has that version. It returns the number of
// bytes that it has written.
func (v *View) rewriteEntry(c *collection, key, record []byte) int {
	if e, err := kind.ParseEntry(record); err == nil && e.Version == c.values.version {
		return 0
	}
	value, at, err := c.values.decode(record)
	if err != nil {
		v.unreadable(c, key, err)
		return 0
	}
	record, err = c.encode(nil, value, at, nil)
	switch seq, _, _ := kind.CutKeyUint(key); { // the walk has opened the collection
	case !v.access.check(err):
	case c.KeyType == "":
		v.access.check(v.feed(c, true).Replace(seq, record))
	default:
		v.access.check(v.table(c, true).Put(key, record))
	}
	return len(record)
}
