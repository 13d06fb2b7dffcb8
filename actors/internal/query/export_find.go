package query

import (
	"bytes"
	"context"
	"encoding/binary"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/keyspace"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
)

// kindAfter returns the first stored kind that sorts after name, or "" if there is none.
func (s *Scanner) kindAfter(ctx context.Context, name string) (string, error) {
	found, err := s.storedKinds(ctx)
	for _, one := range found {
		if one > name {
			return one, err
		}
	}
	return "", err
}

// storedName returns the name under which a kind is stored, given that name or an alias. It returns
// its argument if this node does not serve the kind.
func (s *Scanner) storedName(name string) string {
	if k, err := s.FindKind(name); err == nil {
		return k.Name()
	}
	return name
}

// storedKinds returns the sorted names of all kinds that have a record in the store or a message
// in transit, except for the runtime's internal kinds.
func (s *Scanner) storedKinds(ctx context.Context) ([]string, error) {
	found := make([]map[string]struct{}, s.Shards)
	err := s.eachShard(func(shard uint32) error {
		names := make(map[string]struct{})
		found[shard] = names
		for _, table := range record.Tables(record.NamesGrain, 0) {
			for from := []byte{table}; from != nil; {
				next := []byte(nil)
				err := s.Records.Scan(ctx, shard, from, []byte{table + 1}, func(key, _ []byte) bool {
					name, _, ok := record.CutName(key[1:])
					if !ok || len(name) == 0 {
						return false
					}
					if name[0] != '$' {
						names[string(name)] = struct{}{}
					}
					next = record.PrefixEnd(record.AppendKindPrefix(nil, table, string(name)))
					return false
				})
				if err != nil {
					return err
				}
				from = next
			}
		}
		return s.eachOutgoing(ctx, shard, func(_ record.Outgoing, m *storev1.MessageRecord) {
			name, _ := record.Recipient(m)
			names[s.storedName(name)] = struct{}{}
		})
	})
	all := make(map[string]struct{})
	for _, names := range found {
		maps.Copy(all, names)
	}
	return slices.Sorted(maps.Keys(all)), err
}

// find returns the keys that follow the previous page, in order and without gaps, and reports
// whether the kind has no further keys. An entry whose field more is set has records other than a
// state, and must be read again by readKey.
func (p *exporter) find(ctx context.Context) (found []entry, complete bool, err error) {
	q := &Query{Prefix: p.q.GetPrefix(), After: p.after, Most: int(p.q.GetLimit())}
	chunks := make([][]chunk, p.s.Shards)
	err = p.s.eachOverlapping(p.s.Shards, func(shard int) (waited bool, err error) {
		began, bytes := time.Now(), 0
		chunks[shard], err = p.findIn(ctx, uint32(shard), q)
		for i := range chunks[shard] {
			c := &chunks[shard][i]
			bytes += len(c.states) + (1+len(c.ends))*seekBytes
		}
		return cold(began, bytes), err
	})
	if err != nil {
		return nil, false, err
	}
	all := page{chunks: append(slices.Concat(chunks...), p.incomingKeys())}
	complete = all.merge()
	found = make([]entry, len(all.order))
	for i := range found {
		found[i] = all.at(i)
	}
	return slices.CompactFunc(found, func(a, b entry) bool { return a.key == b.key }), complete, nil
}

// findIn finds the keys of a page in one shard.
func (p *exporter) findIn(ctx context.Context, shard uint32, q *Query) ([]chunk, error) {
	var states chunk
	if err := p.s.readStates(ctx, shard, p.name, q, &states); err != nil {
		return nil, err
	}
	chunks := []chunk{states}
	for _, table := range p.tables() {
		t := tableScan{s: p.s, shard: shard, table: table, base: record.AppendKindPrefix(nil, table, p.name), q: q}
		more, err := t.keys(ctx)
		if err != nil {
			return nil, err
		}
		chunks = append(chunks, more...)
	}
	return chunks, nil
}

// tables returns the tables, other than the states, that can have records of the kind.
func (p *exporter) tables() []byte {
	var without record.Traits
	if !p.sends() {
		without = record.UserKindsOnly
	}
	isState := func(table byte) bool { return table == record.TableState }
	return slices.DeleteFunc(record.Tables(record.NamesGrain, without), isState)
}

// incomingKeys returns the keys after the previous page that have a message in transit.
func (p *exporter) incomingKeys() chunk {
	keys := slices.Sorted(maps.Keys(p.incoming))
	start, _ := slices.BinarySearch(keys, p.after+"\x00")
	return chunkOf(keys[start:])
}

// chunkOf returns a chunk that consists of the given sorted keys.
func chunkOf(keys []string) chunk {
	c := chunk{more: true, keys: strings.Join(keys, ""), ends: make([]recordEnd, len(keys))}
	end := uint32(0)
	for i, key := range keys {
		end += uint32(len(key))
		c.ends[i].key = end
	}
	return c
}

// tableScan finds the keys of a page that have records in one table of one shard. The tables of
// guards and heads are sorted by grain key. The other tables store the key's length first, so they
// are sorted only within a group of keys of equal length, and each group becomes a separate chunk.
type tableScan struct {
	s     *Scanner
	shard uint32
	table byte
	base  []byte // the prefix of the kind's records
	q     *Query
}

func (t *tableScan) keys(ctx context.Context) (chunks []chunk, err error) {
	if t.table == record.TableGuard || t.table == record.TableHeads {
		c, err := t.scan(ctx, t.base, keyspace.MaxKeyBytes, false)
		return []chunk{c}, err
	}
	for from := t.base; from != nil; {
		var group []byte // the prefix of the next group
		size := 0
		err := t.s.Records.Scan(ctx, t.shard, from, record.PrefixEnd(t.base), func(stored, _ []byte) bool {
			if key, _, ok := record.CutName(stored[len(t.base):]); ok && len(key) > 0 {
				size = len(key)
				group = binary.AppendUvarint(bytes.Clone(t.base), uint64(len(key)))
			}
			return false
		})
		if err != nil || group == nil {
			return chunks, err
		}
		c, err := t.scan(ctx, group, size, true)
		if err != nil {
			return nil, err
		}
		chunks, from = append(chunks, c), record.PrefixEnd(group)
	}
	return chunks, nil
}

// maxSkipped is the number of records of one key that a scan skips one by one before it seeks to
// the next key.
const maxSkipped = 16

// scan finds the grain keys among the records whose keys start with the bytes in group. If exact
// is true, every grain key has the given size and may be followed by a suffix. Otherwise the grain
// key is the rest of the record key, and size is its maximum length.
func (t *tableScan) scan(ctx context.Context, group []byte, size int, exact bool) (c chunk, err error) {
	prefix, after := t.q.Prefix, t.q.After
	if size < len(prefix) {
		return c, nil
	}
	from, to := append(bytes.Clone(group), prefix...), record.PrefixEnd(append(bytes.Clone(group), prefix...))
	if after != "" {
		start := append(bytes.Clone(group), after[:min(size, len(after))]...)
		if !exact {
			start = append(start, 0)
		} else if size <= len(after) {
			start = record.PrefixEnd(start)
		}
		if bytes.Compare(start, from) > 0 {
			from = start
		}
	}
	var keys []string
	truncated, most := false, recordsPerShard(t.q.Most, t.s.Shards)
	for from != nil && bytes.Compare(from, to) < 0 {
		same, again := 0, false
		err = t.s.Records.Scan(ctx, t.shard, from, to, func(stored, _ []byte) bool {
			key := stored[len(group):]
			if exact {
				key = key[:size]
			}
			if n := len(keys); n > 0 && keys[n-1] == string(key) {
				same++
				again = same == maxSkipped
				return !again
			}
			if truncated = len(keys) >= most; truncated {
				return false
			}
			keys, same = append(keys, string(key)), 0
			return true
		})
		if err != nil || !again {
			break
		}
		from = record.PrefixEnd(append(bytes.Clone(group), keys[len(keys)-1]...))
	}
	c = chunkOf(keys)
	c.truncated = truncated
	return c, err
}
