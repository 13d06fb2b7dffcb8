package client

import "github.com/quern-io/quern/handles"

// shardSet is a set of shards. It is a bitmap because each stream has several sets and every
// operation reads those sets.
type shardSet []uint64

func newShardSet(shards uint32) shardSet { return make(shardSet, (shards+63)/64) }

func (s shardSet) has(shard uint32) bool { return s[shard/64]&(1<<(shard%64)) != 0 }
func (s shardSet) add(shard uint32)      { s[shard/64] |= 1 << (shard % 64) }
func (s shardSet) remove(shard uint32)   { s[shard/64] &^= 1 << (shard % 64) }

// owners holds, for each shard, the node that most recently replied on any stream. Streams
// usually agree about the owners, so each stream stores only the entries that differ from this
// table. The table is guarded by engine.mu.
type owners struct{ last []*handles.Origin }

// unknownOrigin is the origin of a shard for which no node has replied yet.
var unknownOrigin = new(handles.Origin)

// streamOwners is one stream's view of the shard owners. If a shard is in the set s.common, the
// shard's owner is stored in owners.last. Otherwise the shard's owner is stored in the map s.own.
type streamOwners struct {
	common shardSet
	own    map[uint32]*handles.Origin
}

// The method named "of" returns the node that serves a shard according to stream s.
func (o *owners) of(s *streamOwners, shard uint32) *handles.Origin {
	if s.common.has(shard) {
		return o.last[shard]
	}
	if own := s.own[shard]; own != nil {
		return own
	}
	return unknownOrigin
}

// set records the node that serves a shard according to stream s. The caller must also pass all of
// the client's streams.
func (o *owners) set(s *streamOwners, all []*stream, shard uint32, epoch uint64, node []byte) {
	last := o.last[shard]
	if last == nil || last.Epoch != epoch || last.Node != string(node) {
		for _, st := range all {
			if st != nil && st.owners.common.has(shard) {
				st.owners.setOwn(shard, last)
			}
		}
		o.last[shard] = &handles.Origin{Node: string(node), Shard: shard, Epoch: epoch}
	}
	s.common.add(shard)
	delete(s.own, shard)
}

// setOwn records, for this stream only, an owner that differs from the entry in owners.last.
func (s *streamOwners) setOwn(shard uint32, o *handles.Origin) {
	s.common.remove(shard)
	if s.own == nil {
		s.own = make(map[uint32]*handles.Origin)
	}
	s.own[shard] = o
}
