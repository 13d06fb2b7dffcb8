package server

import (
	"context"
	"strconv"
	"time"

	"google.golang.org/grpc/metadata"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/op"
	"github.com/quern-io/quern/internal/wire"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// Peer is implemented by a Backend that is part of a cluster. If the server's backend is a Peer,
// other nodes can forward their clients' requests to this server, and the backend forwards
// requests for shards that this node does not own.
type Peer interface {
	// Serving reports whether this node currently serves a shard, as far as the node knows.
	// Serving is called for every operation.
	Serving(shard uint32) bool
	// Again lets the backend retry an operation that came from the network and has failed with
	// err. If the backend retries the operation, Again returns nil and done.Completed is called a
	// second time later. If the backend does not retry, Again returns the error to send to the
	// client. Again is called from Completed, so it must not block.
	Again(op *handles.Operation, deadline time.Time, done op.Completer, err error) (instead error)
	// OpenSessionHere and CloseSessionHere are like OpenSession and CloseSession, but never
	// forward. They fail with NOT_OWNER or MOVING if this node does not serve the shard.
	OpenSessionHere(shard uint32, done func(id string, epoch uint64, err error))
	CloseSessionHere(shard uint32, id string, done func(epoch uint64, err error))
	// ClusterID returns the cluster's ID, which other nodes verify when they connect.
	ClusterID() []byte
	// StoreCopy names this node's copy of the store; see wire.OtherCopy.
	StoreCopy() string
	// Offer, Copy, Highest, Deliver, Describe, PauseShards and Read implement PeerService.
	Offer(ctx context.Context, in *quernv1.PeerServiceOfferRequest) (*quernv1.PeerServiceOfferResponse, error)
	Copy(ctx context.Context, in *quernv1.PeerServiceCopyRequest) (*quernv1.PeerServiceCopyResponse, error)
	Highest(ctx context.Context, in *quernv1.PeerServiceHighestRequest) (*quernv1.PeerServiceHighestResponse, error)
	Deliver(ctx context.Context, in *quernv1.PeerServiceDeliverRequest) (*quernv1.PeerServiceDeliverResponse, error)
	Describe(ctx context.Context, in *quernv1.PeerServiceDescribeRequest) (*quernv1.PeerServiceDescribeResponse, error)
	PauseShards(ctx context.Context, in *quernv1.PeerServicePauseShardsRequest) (*quernv1.PeerServicePauseShardsResponse, error)
	Read(ctx context.Context, in *quernv1.PeerServiceReadRequest) (*quernv1.PeerServiceReadResponse, error)
}

const (
	// streamRefs is the maximum number of session references that a forwarding node may define on
	// a stream.
	streamRefs = 16_384
	// peerOpens is the number of sessions per shard that another node may request in a minute. The
	// limit is as high as the number of sessions that a shard can hold, because the other node
	// already limits its own clients.
	peerOpens = 8192
)

// forwardingPeer holds the state of a stream whose client is another node, which forwards the
// operations of its own clients. Only the stream's reader goroutine uses this state.
type forwardingPeer struct {
	node string        // the node's name; empty for other clients
	refs []*sessionRef // indexed by reference number
}

// Node implements wire.RequestVisitor.
func (s *stream) Node(name string) error {
	if !s.fromNode {
		return s.grains.errNotNode()
	}
	s.peer.node = name
	s.noteForwarder()
	return nil
}

// Leave implements wire.RequestVisitor.
func (s *stream) Leave(id uint64) error {
	s.submit()
	s.mu.Lock()
	cancel := s.waits[id]
	s.mu.Unlock()
	if cancel != nil {
		s.asked++
		cancel(false)
	}
	return nil
}

// refSession assigns a reference number to a session.
func (s *stream) refSession(shard, ref uint32, id []byte) error {
	if s.grains.peers == nil || s.peer.node == "" {
		return failure.New(failure.InvalidField, "unexpected session reference %d: only cluster nodes may use session references", ref)
	}
	if ref > streamRefs {
		return failure.New(failure.InvalidField, "session reference too large: %d, limit %d", ref, streamRefs)
	}
	for len(s.peer.refs) <= int(ref) {
		s.peer.refs = append(s.peer.refs, nil)
	}
	s.grains.sessions.release(s.peer.refs[ref])
	s.peer.refs[ref] = nil
	if len(id) > 0 {
		s.peer.refs[ref] = s.grains.sessions.take(shard, string(id))
	}
	return nil
}

// session returns the session for an operation on the given shard. It returns nil if ref names no
// session, or a session of another shard.
func (s *stream) session(shard, ref uint32) *sessionRef {
	switch {
	case ref == 0:
		return s.shardState(shard).session
	case int(ref) < len(s.peer.refs):
		if n := s.peer.refs[ref]; n != nil && n.shard == shard {
			return n
		}
	}
	return nil
}

// mayOpen returns the number of sessions that the stream may request in a minute.
func (s *stream) mayOpen() uint32 {
	if s.peer.node != "" && s.grains.peers != nil {
		return peerOpens * s.grains.backend.Shards()
	}
	return streamOpens * s.grains.backend.Shards()
}

// opener returns the function that opens sessions for this stream. If the stream's client is
// another node, that function does not forward the request again. The method closer works in the
// same way for closing sessions.
func (s *stream) opener() func(uint32, func(string, uint64, error)) {
	if s.peer.node != "" && s.grains.peers != nil {
		return s.grains.peers.OpenSessionHere
	}
	return s.grains.backend.OpenSession
}

func (s *stream) closer() func(uint32, string, func(uint64, error)) {
	if s.peer.node != "" && s.grains.peers != nil {
		return s.grains.peers.CloseSessionHere
	}
	return s.grains.backend.CloseSession
}

// This method offers a failed operation to the backend for a retry on another node. If the result
// is nil, the backend has taken the operation, and the caller must no longer use o.
func (s *stream) again(o *streamOp, err error) error {
	if s.grains.peers == nil {
		return err
	}
	return s.grains.peers.Again(&o.sub.Op, o.sub.Deadline, o, err)
}

// watchHops returns the number of nodes that have forwarded a watch.
func watchHops(ctx context.Context) uint32 {
	md, _ := metadata.FromIncomingContext(ctx)
	hops := md.Get(wire.HeaderHops)
	if len(hops) == 0 {
		return 0
	}
	n, err := strconv.ParseUint(hops[0], 10, 32)
	if err != nil {
		return 0
	}
	return uint32(n)
}

// peerMethods are the methods of PeerService. They are served only over gRPC, and only by cluster
// nodes.
var peerMethods = []endpoint{
	peerMethod(quernv1.PeerService_Offer_FullMethodName, Peer.Offer),
	peerMethod(quernv1.PeerService_Copy_FullMethodName, Peer.Copy),
	peerMethod(quernv1.PeerService_Highest_FullMethodName, Peer.Highest),
	peerMethod(quernv1.PeerService_Deliver_FullMethodName, Peer.Deliver),
	peerMethod(quernv1.PeerService_Describe_FullMethodName, Peer.Describe),
	peerMethod(quernv1.PeerService_PauseShards_FullMethodName, Peer.PauseShards),
	peerMethod(quernv1.PeerService_Read_FullMethodName, Peer.Read),
}

// peerMethod returns the endpoint of a method that only nodes may call.
func peerMethod[Q, R any, PQ message[Q]](procedure string, do func(Peer, context.Context, *Q) (*R, error)) endpoint {
	return answered[Q, R, PQ]("peer", procedure, func(ctx context.Context, c *caller, in *Q) (*R, error) {
		if !c.fromNode(ctx) {
			return nil, c.errNotNode()
		}
		return do(c.peers, ctx, in)
	})
}
