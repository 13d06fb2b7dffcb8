package placement

import (
	"errors"
	"fmt"
	"slices"
	"sort"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/keyspace"
	clusterv1 "github.com/quern-io/quern/messages/quern/cluster/v1"
)

// format is the version of the encoding that this release writes. This release cannot read any
// other version.
const format = 1

// Errors returned by [Decode], wrapped with the details. Retrying does not help with any of these
// errors.
var (
	// ErrFormat means that a newer release wrote the record in an unknown format.
	ErrFormat = errors.New("placement: unknown format")
	// ErrShards means that the record belongs to a cluster with a different number of shards.
	ErrShards = errors.New("placement: wrong number of shards")
	// ErrDamaged means that the bytes are not a record, or that the record is inconsistent.
	ErrDamaged = errors.New("placement: record is damaged")
)

// nobody is the owner of a shard that is not assigned to any node.
const nobody = -1

// Record is an assignment of shards to nodes. It is immutable.
type Record struct {
	version uint64
	// nodes lists the nodes that have at least one shard, in ascending order.
	nodes []string
	// owners[s] is the index in Record.nodes of the owner of shard s. If the shard has no owner, the
	// value is the constant "nobody".
	owners []int32
}

// New returns the record of a cluster that has never had a member. The record's version is 0 and
// no shard is assigned. New panics if shards does not satisfy [keyspace.ValidShards].
func New(shards uint32) *Record {
	if !keyspace.ValidShards(shards) {
		panic(fmt.Sprintf("placement: invalid number of shards %d", shards)) //nolint:forbidigo // a bug in the caller, because configurations are validated
	}
	r := &Record{owners: make([]int32, shards)}
	for shard := range r.owners {
		r.owners[shard] = nobody
	}
	return r
}

// Version returns the record's version, which increases by one with every change.
func (r *Record) Version() uint64 { return r.version }

// Shards returns the number of shards.
func (r *Record) Shards() uint32 { return uint32(len(r.owners)) }

// Nodes returns the number of nodes that have at least one shard.
func (r *Record) Nodes() int { return len(r.nodes) }

// Node returns the name of the node to which a shard is assigned. It returns "" if the shard is
// unassigned, which happens while no member is active.
func (r *Record) Node(shard uint32) string {
	if i := r.owners[shard]; i != nobody {
		return r.nodes[i]
	}
	return ""
}

// Of returns the shards that are assigned to a node, in ascending order. It returns nil for a node
// that is on standby or unknown.
func (r *Record) Of(node string) []uint32 {
	i := sort.SearchStrings(r.nodes, node)
	if i == len(r.nodes) || r.nodes[i] != node {
		return nil
	}
	var shards []uint32
	for shard, owner := range r.owners {
		if int(owner) == i {
			shards = append(shards, uint32(shard))
		}
	}
	return shards
}

// Encode returns the record in its stored form. It fails only if a node's name is not valid UTF-8.
func (r *Record) Encode() ([]byte, error) {
	m := &clusterv1.PlacementRecord{
		Format: format, Version: r.version, Shards: r.Shards(),
		Nodes: r.nodes, Owners: make([]uint32, len(r.owners)),
	}
	for shard, owner := range r.owners {
		m.Owners[shard] = uint32(owner + 1)
	}
	b, err := proto.Marshal(m)
	if err != nil {
		return nil, fmt.Errorf("placement: encode the record: %w", err)
	}
	return b, nil
}

// Decode decodes the record of a cluster with the given number of shards. It rejects anything that
// [Record.Encode] could not have written, with [ErrFormat], [ErrShards] or [ErrDamaged].
func Decode(b []byte, shards uint32) (*Record, error) {
	m := &clusterv1.PlacementRecord{}
	if err := proto.Unmarshal(b, m); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrDamaged, err)
	}
	switch {
	case m.GetFormat() != format:
		return nil, fmt.Errorf("%w: the record has format %d, but this release reads format %d", ErrFormat, m.GetFormat(), format)
	case m.GetShards() != shards:
		return nil, fmt.Errorf("%w: the record has %d shards, but this node has %d", ErrShards, m.GetShards(), shards)
	case len(m.GetOwners()) != int(shards):
		return nil, fmt.Errorf("%w: it lists owners for %d shards, want %d", ErrDamaged, len(m.GetOwners()), shards)
	}
	return read(m)
}

// read validates and converts a message whose format and size have already been checked.
func read(m *clusterv1.PlacementRecord) (*Record, error) {
	nodes := m.GetNodes()
	for i, name := range nodes {
		if name == "" || (i > 0 && name <= nodes[i-1]) {
			return nil, fmt.Errorf("%w: node %q is out of order", ErrDamaged, name)
		}
	}
	r := &Record{version: m.GetVersion(), nodes: nodes, owners: make([]int32, len(m.GetOwners()))}
	used := make([]bool, len(nodes))
	for shard, owner := range m.GetOwners() {
		if uint64(owner) > uint64(len(nodes)) {
			return nil, fmt.Errorf("%w: shard %d is assigned to node %d, but the record lists only %d nodes", ErrDamaged, shard, owner, len(nodes))
		}
		r.owners[shard] = int32(owner) - 1
		if owner > 0 {
			used[owner-1] = true
		}
	}
	if i := slices.Index(used, false); i >= 0 {
		return nil, fmt.Errorf("%w: node %q has no shard", ErrDamaged, nodes[i])
	}
	return r, nil
}
