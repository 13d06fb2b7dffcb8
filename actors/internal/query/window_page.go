package query

import (
	"bytes"
	"context"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/internal/kind"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// pageContents has the rows of a page, and some spare rows that take the place of those that leave.
type pageContents struct {
	*Window

	// Invariant: rows has every match from the position start up to the position end, in the query's order.
	rows []row
	// start is nil if the query skips nothing, or everything. Only a refresh changes it.
	start []byte
	// end is nil if there are no further matches. Only a refresh changes it.
	end []byte
	// shown and next are the reply.
	shown []*quernv1.FoundGrain
	next  string
}

type row struct {
	position []byte
	grain    *quernv1.FoundGrain
}

func (r row) size() int {
	const overhead = 256
	return overhead + 4*len(r.position) + len(r.grain.GetState()) + len(r.grain.GetBinaryState())
}

func (c *pageContents) limit() int { return int(c.query.GetLimit()) }

// capacity returns the number of rows to keep.
func (c *pageContents) capacity() int { return c.limit() + c.limit()/4 + 8 }

func (c *pageContents) skips(position []byte) bool {
	return c.query.skip > 0 && (c.start == nil || c.query.order(position, c.start) < 0)
}

func (c *pageContents) beyondEnd(position []byte) bool {
	return c.end != nil && c.query.order(position, c.end) > 0
}

func (c *pageContents) notice(p *pending, shard uint32, position, key []byte, moved bool) bool {
	if (!moved && c.query.GetKeysOnly()) || (!c.refreshing && c.beyondEnd(position)) {
		return false
	}
	if c.query.passed(c.query.sortKeyOf(position)) || (!moved && !c.refreshing && c.skips(position)) {
		return false
	}
	if moved && c.query.skip > 0 { // all rows may shift
		p.all = true
		return true
	}
	p.grains[string(key)] = shard
	p.all = len(p.grains) > 4*c.capacity() // a scan is then cheaper
	return true
}

func (c *pageContents) read(ctx context.Context, p pending, r *Refreshed) (held pending, err error) {
	held = newPending()
	scans := p.all || len(p.shards) > 0
	if !scans {
		err = c.update(ctx, p.grains, held)
		scans = c.end != nil && len(c.rows) < c.limit()
	}
	if err == nil && scans {
		err = c.load(ctx, &held)
	}
	if err != nil {
		c.rows, c.shown = nil, nil
		held.all = true
		r.Changed = true
		return held, err
	}
	held.all = held.all || (c.query.skip > 0 && len(held.grains) > 0)
	for i, kept := range c.rows {
		if i == c.capacity() || r.Bytes >= pageBytes {
			c.end = c.rows[i-1].position
			c.rows = slices.Delete(c.rows, i, len(c.rows))
			break
		}
		r.Bytes += kept.size()
	}
	r.Bytes += c.query.where.setBytes()
	r.Changed = c.show()
	c.cost.Results = len(c.shown)
	return held, nil
}

// load replaces all rows with the result of an ordinary query.
func (c *pageContents) load(ctx context.Context, held *pending) error {
	rest := *c.query
	rest.held = held.grains
	defer func() { c.cost.Entries += rest.examined }()
	c.rows, c.start = nil, nil
	for size := 0; ; {
		hits, next, _, err := c.scanner.findSome(ctx, &rest, c.capacity()-len(c.rows))
		if err != nil {
			return err
		}
		held.all = rest.mixed // update does not check the markers
		if err := c.insert(ctx, hits); err != nil {
			return err
		}
		if c.query.skip > 0 && len(c.rows) > 0 {
			c.start = c.rows[0].position
		}
		size += sizeOfHits(hits)
		c.end = bytes.Clone(next)
		if next == nil || len(c.rows) >= c.capacity() || size >= pageBytes {
			return nil
		}
		rest.skipPast(next)
	}
}

// update replaces all rows of some grains with those that their states have now. A grain that moves within the page
// therefore appears once.
func (c *pageContents) update(ctx context.Context, grains map[string]uint32, held pending) error {
	c.rows = slices.DeleteFunc(c.rows, func(old row) bool {
		_, changed := grains[old.grain.GetKey()]
		return changed
	})
	c.cost.Entries += int64(len(grains))
	unread := make([]*hit, 0, len(grains))
	for key, shard := range grains {
		unread = append(unread, &hit{shard: shard, key: key})
	}
	for len(unread) > 0 {
		read, err := c.scanner.readHits(ctx, c.query.kind.Name(), unread, nil, nil)
		if err != nil {
			return err
		}
		unread = unread[len(read):]
		var hits []*hit
		for _, h := range read {
			if h.header.Hold != nil {
				held.grains[h.key] = h.shard
			}
			for _, position := range c.query.positionsOf(h) {
				if c.covers(position) {
					hits = append(hits, &hit{shard: h.shard, key: h.key, position: position, state: h.state})
				}
			}
		}
		if err := c.insert(ctx, hits); err != nil {
			return err
		}
	}
	return nil
}

// positionsOf returns the positions that a grain has in the query's index.
func (q *query) positionsOf(h *hit) (positions [][]byte) {
	if q.index.Name == "" {
		if len(h.state) == 0 {
			return nil
		}
		return [][]byte{[]byte(h.key)}
	}
	name := kind.AppendIndexName(nil, q.index.Name)
	for entry := range h.header.Entries.All() {
		if value, ours := bytes.CutPrefix(entry, name); ours {
			positions = append(positions, slices.Concat(value, []byte(h.key)))
		}
	}
	return positions
}

// covers reports whether a position belongs among the rows.
func (c *pageContents) covers(position []byte) bool {
	key := slices.Concat(c.query.prefix, position)
	if bytes.Compare(key, c.From) < 0 || bytes.Compare(key, c.To) >= 0 || c.beyondEnd(position) {
		return false
	}
	if c.skips(position) || c.query.passed(c.query.sortKeyOf(position)) {
		return false
	}
	matches, _ := c.query.where.Match(position) // a change of the index's type resets the window
	return matches
}

// insert adds a row for each hit.
func (c *pageContents) insert(ctx context.Context, hits []*hit) error {
	for _, h := range hits {
		c.noteExpiry(h.state)
	}
	out, err := c.scanner.respond(ctx, c.query, hits, nil)
	if err != nil {
		return err
	}
	for i, h := range hits {
		// Each row has its own memory, so that it does not keep the rows that were read with it.
		added := row{position: bytes.Clone(h.position), grain: proto.CloneOf(out.GetGrains()[i])}
		for _, text := range []*string{&added.grain.Key, &added.grain.Value, &added.grain.Cursor, &added.grain.State} {
			*text = strings.Clone(*text)
		}
		added.grain.BinaryValue = added.position[:len(h.position)-len(h.key)]
		at, _ := slices.BinarySearchFunc(c.rows, added, func(a, b row) int { return c.query.order(a.position, b.position) })
		c.rows = slices.Insert(c.rows, at, added)
	}
	return nil
}

// show sets the reply, and reports whether it has changed.
func (c *pageContents) show() bool {
	shown := make([]*quernv1.FoundGrain, min(len(c.rows), c.limit()))
	for i := range shown {
		shown[i] = c.rows[i].grain
	}
	next := ""
	if len(shown) < len(c.rows) || c.end != nil {
		next = shown[len(shown)-1].GetCursor()
	}
	changed := next != c.next || !slices.EqualFunc(shown, c.shown, sameRow)
	c.shown, c.next = shown, next
	return changed
}

func sameRow(a, b *quernv1.FoundGrain) bool {
	return a.GetCursor() == b.GetCursor() && a.GetState() == b.GetState() && bytes.Equal(a.GetBinaryState(), b.GetBinaryState())
}

func (c *pageContents) reply() func(proto.Message) {
	shown, next := c.shown, c.next
	return func(out proto.Message) {
		if page, ok := out.(*quernv1.KeyServiceFindResponse); ok {
			page.Grains, page.Next = shown, next
		}
	}
}
