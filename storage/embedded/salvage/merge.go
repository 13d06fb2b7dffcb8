package salvage

import (
	"bytes"
	"cmp"
	"context"
	"slices"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// merger yields the newest readable version of each key in some tables, in key order.
type merger struct {
	fs vfs.FS
	// found receives each hole before any key within it is yielded.
	found func(*hole)

	waiting []*table  // not opened yet, sorted by their smallest keys
	open    []*cursor // sorted by compareCursors
	holes   []*hole   // that the merge has not passed
	// ahead has the sorted range deletions that start after the current key, and current those that include it.
	ahead, current []rangeDeletion
}

// compareCursors orders cursors so that the last one has the smallest key, in its newest version.
func compareCursors(a, b *cursor) int {
	x, y := &a.versions[0], &b.versions[0]
	return cmp.Or(bytes.Compare(y.key, x.key), cmp.Compare(x.number, y.number), cmp.Compare(a.number, b.number))
}

// run calls yield for each key that is not deleted, until yield returns false. The argument doubt is a hole that
// may have had a newer version, or nil.
func (m *merger) run(ctx context.Context, tables []*table, yield func(v *version, doubt *hole) bool) error {
	m.waiting = slices.SortedFunc(slices.Values(tables), func(a, b *table) int { return bytes.Compare(a.smallest, b.smallest) })
	defer func() {
		for _, c := range m.open {
			c.close()
		}
	}()
	var last []byte
	for ctx.Err() == nil {
		if err := m.openReached(ctx); err != nil || len(m.open) == 0 {
			return err
		}
		c := m.open[len(m.open)-1]
		v := &c.versions[0]
		visible := !bytes.Equal(v.key, last) && !v.deleted && !m.hidden(v)
		if visible && !yield(v, m.doubt(v, c.table)) {
			return nil
		}
		last = v.key
		c.versions = c.versions[1:]
		m.open = m.open[:len(m.open)-1]
		if err := m.insert(c); err != nil {
			return err
		}
	}
	return ctx.Err()
}

// openReached opens the tables that may have the next key.
func (m *merger) openReached(ctx context.Context) error {
	for ; len(m.waiting) > 0; m.waiting = m.waiting[1:] {
		if len(m.open) > 0 && bytes.Compare(m.waiting[0].smallest, m.open[len(m.open)-1].versions[0].key) > 0 {
			break
		}
		c := &cursor{table: m.waiting[0], found: func(h *hole) {
			m.holes = append(m.holes, h)
			m.found(h)
		}}
		deletions, err := c.open(ctx, m.fs)
		if err != nil {
			return err
		}
		m.ahead = append(m.ahead, deletions...)
		slices.SortFunc(m.ahead, func(a, b rangeDeletion) int { return bytes.Compare(a.from, b.from) })
		if err := m.insert(c); err != nil {
			return err
		}
	}
	return nil
}

// insert adds a cursor to m.open, or closes it at the end of its table.
func (m *merger) insert(c *cursor) error {
	if len(c.versions) == 0 {
		if err := c.fill(); err != nil || len(c.versions) == 0 {
			c.close()
			return err
		}
	}
	i, _ := slices.BinarySearchFunc(m.open, c, compareCursors)
	m.open = slices.Insert(m.open, i, c)
	return nil
}

// hidden reports whether a range deletion covers a version.
func (m *merger) hidden(v *version) bool {
	for len(m.ahead) > 0 && bytes.Compare(m.ahead[0].from, v.key) <= 0 {
		m.current = append(m.current, m.ahead[0])
		m.ahead = m.ahead[1:]
	}
	m.current = slices.DeleteFunc(m.current, func(d rangeDeletion) bool { return bytes.Compare(d.to, v.key) <= 0 })
	return slices.ContainsFunc(m.current, func(d rangeDeletion) bool { return d.number > v.number })
}

func (m *merger) doubt(v *version, in *table) *hole {
	m.holes = slices.DeleteFunc(m.holes, func(h *hole) bool { return bytes.Compare(h.to, v.key) < 0 })
	for _, h := range m.holes {
		if h.mayReplace(v, in) {
			return h
		}
	}
	return nil
}
