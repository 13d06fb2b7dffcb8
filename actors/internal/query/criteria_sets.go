package query

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/storage"
)

// maxHeads limits the combinations of the values of several sets.
const maxHeads = 50_000

// valueSet has the encoded constants of a condition with the operator "in".
type valueSet struct {
	sorted []string
	has    map[string]bool
}

// newSetTest returns the test of the operator "in". types are those of the fields that the condition names.
func (c *Criteria) newSetTest(field int, types []string, text string) (test, error) {
	t := test{first: field, end: field + 1}
	if len(types) > 1 {
		return t, failure.New(failure.InvalidField, "the operator in needs a field, such as %s", c.Name(0))
	}
	invalid := func(err error) error {
		return failure.Wrap(err, failure.InvalidField, "invalid condition on %s: %v", c.Name(field), err)
	}
	members, err := membersJSON(types[0], text)
	if err != nil {
		return t, invalid(err)
	}
	if len(members) > kind.MaxSetValues {
		return t, failure.New(failure.Limit, "too many values for %s: %d, limit %d", c.Name(field), len(members), kind.MaxSetValues)
	}
	parse := kind.KeyType(types[0]).ValueFromJSON
	if c.index.Name == "" {
		parse = c.index.Type.FromJSON
	}
	t.set = &valueSet{has: make(map[string]bool, len(members))}
	for _, member := range members {
		encoded, err := parse(member)
		if err != nil {
			return t, invalid(err)
		}
		t.set.has[string(encoded)] = true
	}
	t.set.sorted = slices.Sorted(maps.Keys(t.set.has))
	if n := len(t.set.sorted); n > 0 {
		t.low = []byte(t.set.sorted[0])
		t.high = prefixEnd([]byte(t.set.sorted[n-1]))
	}
	return t, nil
}

// membersJSON splits a JSON array, or a list with commas whose elements are written as for valueJSON.
func membersJSON(fieldType, text string) (members []json.RawMessage, _ error) {
	if text == "" || strings.ContainsAny(text, `[("`) {
		if json.Unmarshal([]byte(text), &members) != nil {
			return nil, fmt.Errorf(`%.100q is neither a JSON array nor a list such as a,b`, text)
		}
		return members, nil
	}
	for element := range strings.SplitSeq(text, ",") {
		member, err := fieldJSON(fieldType, element)
		if err != nil {
			return nil, err
		}
		members = append(members, []byte(member))
	}
	return members, nil
}

// merge describes a query whose leading fields all have "=" or "in", and at least one has "in". Those fields are the head
// of a position, and the rest is its tail. Each head has one range of entries, which is in the order of the tails. So
// the query is ordered by tails, and then by heads.
//
// The zero value describes any other query, whose heads are empty.
type merge struct {
	fields int      // in a head
	heads  []string // sorted
	// low and high bound the tails: low <= tail < high. high is nil if there is no such bound.
	low, high []byte
}

// narrows reports whether a test is a part of the bounds of the tails.
func (m *merge) narrows(t *test) bool { return m.fields > 0 && t.first == m.fields && !t.negated }

// planMerge sets c.merge, given the results of plan. It keeps the tests, so Match works on the whole range.
func (c *Criteria) planMerge(fixed []byte, next int) error {
	heads := []string{string(fixed)}
	for ; ; next++ {
		values, listed := c.valuesOf(next)
		if !listed {
			break
		}
		n := len(heads) * len(values)
		if n > maxHeads {
			return failure.New(failure.Limit, "too many combinations of the values of the fields up to %s: %d, limit %d", c.Name(next), n, maxHeads)
		}
		longer := make([]string, 0, n)
		for _, head := range heads {
			for _, value := range values {
				longer = append(longer, head+value)
			}
		}
		heads = longer
		c.merge = merge{fields: next + 1, heads: heads}
	}
	m := &c.merge
	for _, t := range c.tests {
		if !m.narrows(&t) {
			continue
		}
		m.low = higher(m.low, t.low)
		if !bytes.Equal(t.high, kind.KeyEnd) && (m.high == nil || bytes.Compare(t.high, m.high) < 0) {
			m.high = t.high
		}
	}
	return nil
}

// valuesOf returns the values to which a test limits a field, and reports whether there is such a test.
func (c *Criteria) valuesOf(field int) (values []string, listed bool) {
	for _, t := range c.tests {
		switch {
		case t.first != field || t.end != field+1:
		case t.equal:
			return []string{string(t.low)}, true
		case t.set != nil && (!listed || len(t.set.sorted) < len(values)):
			values, listed = t.set.sorted, true
		}
	}
	return values, listed
}

// merges reports whether the query has heads.
func (c *Criteria) merges() bool { return c.merge.fields > 0 }

// headSize returns the size of a position's head. It may be called concurrently with the other methods.
func (c *Criteria) headSize(position []byte) (size int) {
	if c.index.Name == "" && c.merges() {
		return len(position)
	}
	for _, width := range c.widths[:c.merge.fields] {
		if width == 0 {
			width = stringWidth(position[size:])
		}
		size = min(size+width, len(position))
	}
	return size
}

// ranges returns the range of each head within some keys, in ascending order, unless it is empty.
func (m *merge) ranges(prefix []byte, within storage.KeyRange) []storage.KeyRange {
	all := make([]storage.KeyRange, 0, len(m.heads))
	for _, head := range m.heads {
		from, to := slices.Concat(prefix, []byte(head), m.low), slices.Concat(prefix, []byte(head), m.high)
		if m.high == nil {
			to = record.PrefixEnd(to)
		}
		from, to = higher(from, within.From), lower(to, within.To)
		if bytes.Compare(from, to) < 0 {
			all = append(all, storage.KeyRange{From: from, To: to})
		}
	}
	return all
}

// setBytes estimates the memory of the sets and the heads.
func (c *Criteria) setBytes() (size int) {
	const each = 80
	for _, t := range c.tests {
		if t.set != nil {
			size += len(t.set.sorted) * (each + len(t.low))
		}
	}
	return size + len(c.merge.heads)*each
}

func higher(a, b []byte) []byte { return slices.MaxFunc([][]byte{a, b}, bytes.Compare) }

func lower(a, b []byte) []byte { return slices.MinFunc([][]byte{a, b}, bytes.Compare) }
