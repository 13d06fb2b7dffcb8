package client_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/seeds"
	"github.com/quern-io/quern/internal/test/rig/tier"
	"github.com/quern-io/quern/internal/wire"
	"github.com/quern-io/quern/internal/wire/invoke"
	"github.com/quern-io/quern/keyspace"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// unrulyNode keeps sessions correctly, but does everything else that the protocol allows: it
// replies late and in parts, rejects commands, loses replies and sessions, and breaks streams. The
// reply to an addition is its delta, which the test makes unique.
type unrulyNode struct {
	*fakeNode

	mu       sync.Mutex // guards the fields below
	random   *rand.Rand
	sessions map[string]*modelSession
	opened   int
	applied  map[int64]int // how often each delta was added
}

type modelSession struct {
	shard   uint32
	settled uint64
	deltas  map[uint64]int64 // by sequence number
}

func (n *unrulyNode) chance(oneIn int) bool { return n.random.IntN(oneIn) == 0 }

// serve answers the frames of one stream until the stream ends.
func (n *unrulyNode) serve(s *fakeStream) {
	ids := make(map[uint32]string)
	var held []*quernv1.StreamBatchReply
	ticker := time.NewTicker(3 * time.Millisecond)
	defer ticker.Stop()
	for {
		select {
		case m := <-s.in:
			held = append(held, n.receive(s, m, ids)...)
		case <-ticker.C:
			s.send(&quernv1.GrainServiceStreamResponse{Batches: held})
			held = nil
		case <-s.ctx.Done():
			return
		}
	}
}

// receive handles a frame, and returns the replies that are to be sent later.
func (n *unrulyNode) receive(s *fakeStream, m *quernv1.GrainServiceStreamRequest, ids map[uint32]string) (held []*quernv1.StreamBatchReply) {
	n.mu.Lock()
	defer n.mu.Unlock()
	out := new(quernv1.GrainServiceStreamResponse)
	for _, session := range m.GetSessions() {
		ids[session.GetShard()] = string(session.GetId())
	}
	for _, shard := range m.GetOpenSessions() {
		n.opened++
		id := fmt.Sprintf("%016d", n.opened)
		n.sessions[id] = &modelSession{shard: shard, deltas: make(map[uint64]int64)}
		out.Sessions = append(out.Sessions, &quernv1.StreamSession{Shard: shard, Id: []byte(id)})
	}
	for _, b := range m.GetBatches() {
		parts := [2]*quernv1.StreamBatchReply{{Id: b.GetId()}, {Id: b.GetId()}}
		for place, c := range commandsOf(n.t, b) {
			reply, reason := n.run(ids[c.Shard(n.shards)], c, b.GetRequests()[place])
			part := parts[n.random.IntN(2)]
			part.Places, part.Replies = append(part.Places, uint32(place)), append(part.Replies, reply)
			if reply == nil {
				part.Errors = append(part.Errors, &quernv1.StreamPartError{Part: uint32(place), Error: &quernv1.StreamError{Reason: reason.String()}})
			}
		}
		out.Batches, held = append(out.Batches, parts[0]), append(held, parts[1])
	}
	for _, o := range m.GetOperations() { // these are resent
		var q quernv1.CounterServiceAddRequest
		if err := proto.Unmarshal(o.GetRequest(), &q); err != nil {
			n.t.Error(err)
		}
		id := ids[keyspace.Shard(q.GetKey(), n.shards)]
		reply, reason := n.run(id, wire.Command{Number: o.GetNumber(), Settled: o.GetSettled()}, o.GetRequest())
		one := &quernv1.StreamReply{Id: o.GetId(), Reply: reply}
		if reply == nil {
			one.Error = &quernv1.StreamError{Reason: reason.String()}
		}
		out.Replies = append(out.Replies, one)
	}
	empty := func(r *quernv1.StreamBatchReply) bool { return len(r.GetPlaces()) == 0 }
	out.Batches = slices.DeleteFunc(out.Batches, empty)
	s.send(out)
	if n.chance(40) {
		s.Close()
	}
	return slices.DeleteFunc(held, empty)
}

// run runs an addition in the given session. The reply is nil if the addition fails.
func (n *unrulyNode) run(id string, c wire.Command, request []byte) ([]byte, failure.Reason) {
	var q quernv1.CounterServiceAddRequest
	if err := proto.Unmarshal(request, &q); err != nil {
		n.t.Error(err)
	}
	if n.chance(300) {
		delete(n.sessions, id)
	}
	s := n.sessions[id]
	switch {
	case s == nil:
		return nil, failure.SessionExpired
	case s.shard != keyspace.Shard(q.GetKey(), n.shards):
		n.t.Errorf("key %q was sent in a session of shard %d", q.GetKey(), s.shard)
	case c.Number <= s.settled || n.chance(30):
		return nil, failure.Moving
	}
	s.settled = max(s.settled, c.Settled)
	if delta, repeat := s.deltas[c.Number]; !repeat {
		s.deltas[c.Number] = q.GetDelta()
		n.applied[q.GetDelta()]++
	} else if delta != q.GetDelta() {
		n.t.Errorf("number %d was used for the deltas %d and %d", c.Number, delta, q.GetDelta())
	}
	if n.chance(30) {
		return nil, failure.OutcomeUnknown
	}
	reply, _ := proto.Marshal(&quernv1.CounterServiceAddResponse{Value: s.deltas[c.Number]})
	return reply, failure.OutcomeUnknown
}

// TestRoundsUnderFaults runs rounds of many sizes against an unrulyNode, while some callers give up.
// Each addition must get its own reply, and must be applied as often as its result says.
func TestRoundsUnderFaults(t *testing.T) {
	t.Parallel()
	for seed := range seeds.Each(t, tier.Size(6, 60)) {
		synctest.Test(t, func(t *testing.T) { roundsUnderFaults(t, seed) })
	}
}

func roundsUnderFaults(t *testing.T, seed uint64) {
	t.Helper()
	n := &unrulyNode{fakeNode: newFakeNode(t), random: rand.New(rand.NewPCG(seed, 0)), sessions: make(map[string]*modelSession), applied: make(map[int64]int)}
	n.shards = 4
	n.window = []uint32{20, 1000}[seed%2]
	n.batches = true
	c, first := n.dial(client.Options{Connections: 1 + int(seed%3), Patience: time.Hour})
	var serving, callers sync.WaitGroup
	serving.Go(func() { n.serve(first) })
	serving.Go(func() {
		for s := range n.streams {
			serving.Go(func() { n.serve(s) })
		}
	})
	all := make([][]*handles.Operation, 8)
	for caller := range all {
		callers.Go(func() {
			random := rand.New(rand.NewPCG(seed, uint64(1+caller)))
			for range 12 {
				from := len(all[caller])
				for range 1 + random.IntN(2)*random.IntN(40) {
					key, delta := fmt.Sprint(random.IntN(100)), int64(2+caller+len(all)*len(all[caller]))
					all[caller] = append(all[caller], &handles.Operation{
						Method: invoke.CounterAdd, Key: key,
						Request: &quernv1.CounterServiceAddRequest{Key: key, Delta: &delta}, Reply: new(quernv1.CounterServiceAddResponse),
					})
				}
				ctx, cancel := context.WithCancel(t.Context())
				if random.IntN(4) == 0 {
					time.AfterFunc(time.Duration(random.IntN(6))*time.Millisecond, cancel)
				}
				c.InvokeAll(ctx, all[caller][from:])
				cancel()
			}
		})
	}
	callers.Wait()
	_ = c.Close()
	synctest.Wait()
	close(n.streams)
	serving.Wait()
	ops, succeeded := slices.Concat(all...), 0
	for _, op := range ops {
		delta, value := op.Request.(*quernv1.CounterServiceAddRequest).GetDelta(), op.Reply.(*quernv1.CounterServiceAddResponse).GetValue()
		applied := n.applied[delta]
		if op.Err == nil {
			succeeded++
		}
		if applied > 1 || op.Err == nil && (applied != 1 || value != delta) || op.Err != nil && failure.OutcomeOf(op.Err) == failure.NotDone && applied != 0 {
			t.Errorf("seed %d: delta %d was applied %d times, and got the reply %d and the error %v", seed, delta, applied, value, op.Err)
		}
	}
	if succeeded < len(ops)/3 || c.Stats().Retries == 0 {
		t.Errorf("seed %d: %d of %d additions succeeded, with %d retries", seed, succeeded, len(ops), c.Stats().Retries)
	}
}
