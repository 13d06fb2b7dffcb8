package node

import (
	"context"
	"time"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/cluster/controller"
	"github.com/quern-io/quern/failure"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/memory"
)

const (
	// chunkBytes is the approximate size of one chunk of a shard copy. The chunks are small so that
	// other calls between the same nodes never have to wait for more than one chunk.
	chunkBytes = 64 << 10
	// chunkTimeout limits the call that sends a chunk.
	chunkTimeout = 2 * time.Second
	// fewRemaining is a threshold on the number of changed records that are left to copy. Once
	// fewer records remain, they are not sent until the shard is drained.
	fewRemaining = 256
)

// copies implements controller.Copies for clusters in which each node keeps its states in memory.
type copies struct {
	memory *memory.Store
	// sendChunk sends one chunk to a member.
	sendChunk func(context.Context, cluster.Member, *quernv1.PeerServiceCopyRequest) error
}

// copies returns the node's controller.Copies, or nil if the nodes share a store.
func (m *member) copies() controller.Copies {
	if s, ok := m.node.store.(*memory.Store); ok {
		return copies{s, func(ctx context.Context, to cluster.Member, in *quernv1.PeerServiceCopyRequest) error {
			return m.router.Copy(ctx, to.Name, to.Addr, in)
		}}
	}
	return nil
}

// Install implements controller.Copies.
func (c copies) Install(shard uint32, handoff cluster.HandoffID) (clock int64, ok bool) {
	return c.memory.Install(shard, handoff)
}

// Begin implements controller.Copies.
func (c copies) Begin(to cluster.Member, from cluster.Incarnation, o controller.Offer) controller.Copy {
	return &statesCopy{Copy: c.memory.Copy(o.Shard, o.Handoff), copies: c, to: to, from: from, shard: o.Shard}
}

// statesCopy implements controller.Copy.
type statesCopy struct {
	*memory.Copy

	copies copies
	to     cluster.Member
	from   cluster.Incarnation
	shard  uint32
}

// Send implements controller.Copy.
func (s *statesCopy) Send(ctx context.Context, frozen bool) error {
	for sweep, sent := 0, 0; ; { // sweep is the number of changed records when the current sweep began, and sent is the number sent since then
		p, remaining := s.Next(chunkBytes, frozen)
		if err := s.send(ctx, &p); err != nil {
			return err
		}
		sent += len(p.Records)
		switch {
		case p.Last:
			return nil
		case frozen || p.More || !s.Walked():
		case remaining < fewRemaining:
			return nil
		case sent < sweep:
		case sweep != 0 && remaining >= sweep: // the shard's records change faster than they can be copied
			return nil
		default:
			sweep, sent = remaining, 0
		}
	}
}

func (s *statesCopy) send(ctx context.Context, p *memory.Chunk) error {
	in := &quernv1.PeerServiceCopyRequest{
		From: s.from[:], To: s.to.Incarnation[:], Shard: s.shard, Handoff: p.Move[:], Part: p.Number, More: p.More,
		Records: make([]*quernv1.CopiedRecord, len(p.Records)),
	}
	for i, r := range p.Records {
		in.Records[i] = &quernv1.CopiedRecord{Key: r.Key, Value: r.Value, Deleted: r.Delete}
	}
	if p.Last {
		in.Time = &p.Clock
	}
	ctx, cancel := context.WithTimeout(ctx, chunkTimeout)
	defer cancel()
	return s.copies.sendChunk(ctx, s.to, in)
}

// receive stores a chunk sent by another node.
func (c copies) receive(in *quernv1.PeerServiceCopyRequest) error {
	if len(in.GetHandoff()) != len(cluster.HandoffID{}) {
		return failure.New(failure.InvalidField, "invalid handoff ID in copy: %d bytes, want %d", len(in.GetHandoff()), len(cluster.HandoffID{}))
	}
	p := memory.Chunk{
		Move: [16]byte(in.GetHandoff()), Number: in.GetPart(), More: in.GetMore(), Last: in.Time != nil, Clock: in.GetTime(),
		Records: make([]storage.Record, len(in.GetRecords())),
	}
	for i, r := range in.GetRecords() {
		p.Records[i] = storage.Record{Key: r.GetKey(), Value: r.GetValue(), Delete: r.GetDeleted()}
	}
	if err := c.memory.Receive(in.GetShard(), p); err != nil {
		return failure.Wrap(err, failure.InvalidField, "shard %d: %v", in.GetShard(), err)
	}
	return nil
}

// Copy implements server.Peer.
func (b memberBackend) Copy(_ context.Context, in *quernv1.PeerServiceCopyRequest) (*quernv1.PeerServiceCopyResponse, error) {
	if _, _, err := b.member.verifyTarget(in.GetTo(), in.GetFrom()); err != nil {
		return nil, err
	}
	c, ok := b.member.copies().(copies)
	if !ok {
		return nil, failure.New(failure.UnknownMethod, "this node uses a shared store and does not accept shard copies")
	}
	if err := c.receive(in); err != nil {
		return nil, err
	}
	return &quernv1.PeerServiceCopyResponse{}, nil
}
