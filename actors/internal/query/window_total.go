package query

import (
	"context"
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/keyspace"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// totalContents has the part that each shard contributes to a total. A part is always read whole, so the total
// cannot drift.
type totalContents struct {
	*Window

	request *quernv1.KeyServiceTotalRequest
	parsed  *Tally    // of request; it stays empty
	parts   [][]group // by shard
	totals  []*quernv1.IndexTotal
}

func (*totalContents) notice(p *pending, shard uint32, _, _ []byte, moved bool) bool {
	if moved {
		p.shards[shard] = true
	}
	return moved
}

func (c *totalContents) read(ctx context.Context, p pending, r *Refreshed) (held pending, err error) {
	s, q := c.scanner, c.query
	shards := slices.Sorted(maps.Keys(p.shards))
	if p.all {
		shards = q.shards
		c.parts = make([][]group, s.Shards)
	}
	if c.parsed == nil {
		if c.parsed, err = NewTally(q.kind.Name(), q.index, c.request); err != nil {
			return held, err
		}
	}
	t := c.parsed.emptyCopy()
	held = newPending()
	t.split = &split{shards: uint32(s.Shards), parts: make(map[uint32]map[string]*group), held: held.shards}
	_, err = s.total(ctx, q.kind.Name(), q.index, shards, t)
	c.cost.Entries += t.Examined()
	if err == nil {
		err = checkEqualValues(q.kind, t)
	}
	if err != nil {
		return held, err
	}
	if t.split.mixed && !p.all { // the other shards must be empty too
		return c.read(ctx, pending{all: true}, r)
	}
	held.all = t.split.mixed
	for _, shard := range shards {
		c.parts[shard] = nil
		for _, g := range t.split.parts[shard] {
			c.parts[shard] = append(c.parts[shard], *g)
		}
	}
	t.split = nil
	const parsedBytes, partBytes, groupBytes, floatBytes = 1024, 24, 48, 112
	r.Bytes += parsedBytes + 3*q.where.setBytes()
	for _, part := range c.parts {
		r.Bytes += partBytes
		for _, g := range part {
			r.Bytes += groupBytes + len(g.value)
			if g.float != nil {
				r.Bytes += floatBytes
			}
			if err := t.selectGroup([]byte(g.value)); err != nil {
				return held, err
			}
			t.last.add(g.count, g.high, g.low)
			t.last.addFloat(g.float)
		}
	}
	totals, err := t.Totals()
	r.Changed = !slices.EqualFunc(totals, c.totals, sameTotal)
	c.totals = totals
	c.cost.Results = len(totals)
	return held, err
}

func sameTotal(a, b *quernv1.IndexTotal) bool {
	return a.GetValue() == b.GetValue() && a.GetCount() == b.GetCount() && a.GetSum() == b.GetSum() && a.GetFloatSum() == b.GetFloatSum()
}

func (c *totalContents) reply() func(proto.Message) {
	totals := c.totals
	return func(out proto.Message) {
		if total, ok := out.(*quernv1.KeyServiceTotalResponse); ok {
			total.Totals = totals
		}
	}
}

// split makes a Tally keep the sums of each shard apart. The tally's own groups then stay at zero.
type split struct {
	shards uint32
	parts  map[uint32]map[string]*group
	// held has the shards in which a grain had an undecided hold.
	held map[uint32]bool
	// mixed is as in query.
	mixed bool
}

// groupOf returns the part of a group to which a grain contributes.
func (s *split) groupOf(key []byte, whole *group) *group {
	return s.groupIn(keyspace.Shard(string(key), s.shards), whole)
}

func (s *split) groupIn(shard uint32, whole *group) *group {
	if s.parts[shard] == nil {
		s.parts[shard] = make(map[string]*group)
	}
	part := s.parts[shard][whole.value]
	if part == nil {
		part = &group{value: whole.value}
		s.parts[shard][whole.value] = part
	}
	return part
}
