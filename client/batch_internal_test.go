package client

import (
	"context"
	"slices"
	"strconv"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire"
	"github.com/quern-io/quern/internal/wire/invoke"
	"github.com/quern-io/quern/keyspace"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// testEngine returns an engine with an open session on each shard. Its streams have no goroutines,
// so the test takes their frames and supplies the replies.
func testEngine(shards uint32, streams int, window uint32) *engine {
	e := newEngine(Options{}.withDefaults())
	e.shards = shards
	e.owners.last = make([]*handles.Origin, shards)
	e.ownStreams = 1
	for shard := range shards {
		s := &session{shard: shard, state: sessionOpen, id: "old", generation: 1}
		s.waits.headroom = 1
		e.sessions = append(e.sessions, s)
	}
	for i := range streams {
		e.streams = append(e.streams, newStream(e, i, nil, &quernv1.StreamHello{Window: window, MaxFrameBytes: 1 << 20, WideBatches: true}))
	}
	return e
}

// adds returns n additions, to the keys "0", "1" and so on.
func adds(n int) (ops []*handles.Operation) {
	for i := range n {
		key := strconv.Itoa(i)
		ops = append(ops, &handles.Operation{
			Method: invoke.CounterAdd, Key: key,
			Request: &quernv1.CounterServiceAddRequest{Key: key}, Reply: new(quernv1.CounterServiceAddResponse),
		})
	}
	return ops
}

// submitted submits operations as one round.
func submitted(tb testing.TB, e *engine, ops ...*handles.Operation) *round {
	tb.Helper()
	r := e.rounds.get(len(ops))
	for i, op := range ops {
		if err := r.add(i, op); err != nil {
			tb.Fatal(err)
		}
	}
	e.submit(r)
	return r
}

// sentBatches takes all frames of a stream, and returns their batches. It fails if a frame has more
// than one batch.
func sentBatches(t *testing.T, st *stream) (all []wire.Batch) {
	t.Helper()
	for frame := st.next(); frame != nil; frame = st.next() {
		var m quernv1.GrainServiceStreamRequest
		if err := proto.Unmarshal(frame, &m); err != nil || len(m.GetBatches()) > 1 {
			t.Fatalf("a frame has %d batches, error %v", len(m.GetBatches()), err)
		}
		for _, b := range m.GetBatches() {
			var in wire.Batch
			if encoded, err := proto.Marshal(b); err != nil || wire.ReadBatch(encoded, &in) != nil {
				t.Fatalf("cannot read the batch %v", b)
			}
			all = append(all, in)
		}
	}
	return all
}

// appendSuccess appends a reply to a batch of n commands. Each command gets an empty reply message.
func appendSuccess(frame []byte, id uint64, n int) []byte {
	frame, start := wire.BeginBatchReply(frame, id)
	for range n {
		var at int
		frame, at = wire.BeginReply(frame)
		frame = wire.End(frame, at)
	}
	return wire.End(frame, start)
}

func succeed(t *testing.T, st *stream, batches ...wire.Batch) {
	t.Helper()
	for _, b := range batches {
		if err := st.handle(appendSuccess(nil, b.ID, len(b.Commands))); err != nil {
			t.Fatal(err)
		}
	}
}

// TestRoundIsOnePiece checks that a round over many shards is queued as one piece, is sent as one
// batch, and needs no calls. Each shard numbers its own writes.
func TestRoundIsOnePiece(t *testing.T) {
	t.Parallel()
	e := testEngine(16, 1, 4096)
	st, ops := e.streams[0], adds(128)
	r := submitted(t, e, ops...)
	if len(st.pending) != 1 {
		t.Errorf("the round was queued in %d pieces", len(st.pending))
	}
	sent := sentBatches(t, st)
	if len(sent) != 1 || len(sent[0].Commands) != len(ops) {
		t.Fatalf("the round was sent in %d batches", len(sent))
	}
	last := make(map[uint32]uint64)
	for i, c := range sent[0].Commands {
		shard := keyspace.Shard(ops[i].Key, 16)
		last[shard]++
		if uint32(c.Hash) != keyspace.Shard(ops[i].Key, keyspace.MaxShards) || c.Number != last[shard] || c.Settled != 0 {
			t.Errorf("command %d is %+v, want number %d on shard %d", i, c, last[shard], shard)
		}
	}
	succeed(t, st, sent...)
	if len(r.wake) != 1 || len(r.calls) != 0 || st.outstanding != 0 {
		t.Errorf("the caller was woken %d times; %d calls were made, and %d commands are outstanding", len(r.wake), len(r.calls), st.outstanding)
	}
	for _, s := range e.sessions {
		if s.nonBlocking.settled != last[s.shard] {
			t.Errorf("shard %d is settled up to %d, want %d", s.shard, s.nonBlocking.settled, last[s.shard])
		}
	}
}

// TestRoundIsSplitByOwner checks that each node gets one batch, with the commands of its shards.
func TestRoundIsSplitByOwner(t *testing.T) {
	t.Parallel()
	e := testEngine(4, 3, 4096)
	e.routes.shards = []route{{}, {owner: &ownerNode{index: 1}}, {owner: &ownerNode{index: 2}}, {}}
	r := submitted(t, e, adds(100)...)
	for i, st := range e.streams {
		sent := sentBatches(t, st)
		if len(sent) != 1 {
			t.Fatalf("node %d got %d batches", i, len(sent))
		}
		for at, request := range sent[0].Requests {
			var q quernv1.CounterServiceAddRequest
			if err := proto.Unmarshal(request, &q); err != nil {
				t.Fatal(err)
			}
			if shard := keyspace.Shard(q.GetKey(), 4); int(shard%3) != i || sent[0].Commands[at].Shard(4) != shard {
				t.Errorf("node %d got key %q of shard %d as %+v", i, q.GetKey(), shard, sent[0].Commands[at])
			}
		}
		succeed(t, st, sent...)
	}
	if r.remaining != 0 || len(r.calls) != 0 {
		t.Errorf("%d commands are unanswered, and %d calls were made", r.remaining, len(r.calls))
	}
}

// TestSessionReplacedWhileCallsGather checks that pending commands are numbered in the new session.
func TestSessionReplacedWhileCallsGather(t *testing.T) {
	t.Parallel()
	e := testEngine(1, 1, 4096)
	st, s := e.streams[0], e.sessions[0]
	submitted(t, e, adds(2)...)
	sentBatches(t, st)
	r := submitted(t, e, adds(3)...)
	s.forget()
	s.state = sessionOpening
	e.onSession(0, "new", false, nil)
	var m quernv1.GrainServiceStreamRequest
	if err := proto.Unmarshal(st.next(), &m); err != nil || len(m.GetSessions()) != 1 || string(m.GetSessions()[0].GetId()) != "new" {
		t.Errorf("the frame announces the sessions %v, error %v", m.GetSessions(), err)
	}
	if c := r.commands[0]; c.state != commandSent || c.number != 1 || c.generation != s.generation {
		t.Errorf("the first command is %+v, want number 1 in generation %d", c, s.generation)
	}
}

// TestWindowsLimitARound checks that a large round stays within the windows of the session and of
// the stream. The remaining commands are sent in order, and still in batches, as replies arrive.
func TestWindowsLimitARound(t *testing.T) {
	t.Parallel()
	for _, window := range []int{300, 4096} {
		e := testEngine(1, 1, uint32(window))
		st, most := e.streams[0], min(window, sessionWindow)
		r := submitted(t, e, adds(3000)...)
		for next := uint64(1); r.remaining > 0; {
			sent := sentBatches(t, st)
			if want := min(most, r.remaining); len(sent) != 1 || len(sent[0].Commands) != want || st.outstanding != want {
				t.Fatalf("window %d: %d batches were sent and %d commands are outstanding, want one batch of %d", window, len(sent), st.outstanding, want)
			}
			for _, c := range sent[0].Commands {
				if c.Number != next || c.Number-c.Settled > sessionWindow {
					t.Fatalf("window %d: got %+v, want number %d", window, c, next)
				}
				next++
			}
			succeed(t, st, sent...)
		}
	}
}

// TestAbandonedCommandsAreNotSent checks that the commands of a caller who gives up are not sent,
// whether they are pending or queued, and that they do not hold up later commands.
func TestAbandonedCommandsAreNotSent(t *testing.T) {
	t.Parallel()
	e := testEngine(1, 1, 3)
	st := e.streams[0]
	before, leaving, after := submitted(t, e, adds(1)...), submitted(t, e, adds(4)...), submitted(t, e, adds(2)...)
	e.abandonRound(leaving, context.Canceled)
	sent := sentBatches(t, st)
	if len(sent) != 1 || len(sent[0].Commands) != 3 || leaving.reusable {
		t.Fatalf("the client sent %+v; the abandoned round is reusable: %t", sent, leaving.reusable)
	}
	succeed(t, st, sent...)
	if seq := e.sessions[0].nonBlocking; before.remaining+after.remaining != 0 || seq.settled != seq.last || st.outstanding != 0 {
		t.Errorf("%d commands are unanswered and %d are outstanding; %d of %d numbers are settled", before.remaining+after.remaining, st.outstanding, seq.settled, seq.last)
	}
}

// TestPartialReplies checks that a caller does not wait for another caller's commands in the same
// batch, and that a second reply to a command is rejected.
func TestPartialReplies(t *testing.T) {
	t.Parallel()
	e := testEngine(1, 1, 4096)
	st := e.streams[0]
	slow, fast := submitted(t, e, adds(1)...), submitted(t, e, adds(2)...)
	id := sentBatches(t, st)[0].ID
	partial := func(places []uint32, failed ...*quernv1.StreamPartError) error {
		reply := &quernv1.StreamBatchReply{Id: id, Places: places, Errors: failed}
		for _, place := range places {
			reply.Replies = append(reply.Replies, []byte{byte(place)})
		}
		frame, err := proto.Marshal(&quernv1.GrainServiceStreamResponse{Batches: []*quernv1.StreamBatchReply{reply}})
		if err != nil {
			t.Fatal(err)
		}
		return st.handle(frame)
	}
	if err := partial([]uint32{2, 1}); err != nil || fast.remaining != 0 || slow.remaining != 1 {
		t.Fatalf("the callers wait for %d and %d commands, error %v", slow.remaining, fast.remaining, err)
	}
	for i := range fast.commands {
		if got := fast.commands[i].reply.of(fast.replies); !slices.Equal(got, []byte{byte(i + 1)}) {
			t.Errorf("command %d got the reply %v", i, got)
		}
	}
	if settled := e.sessions[0].nonBlocking.settled; settled != 0 {
		t.Errorf("the session is settled up to %d, although the first write has no reply", settled)
	}
	if partial([]uint32{1}) == nil || partial([]uint32{3}) == nil {
		t.Error("a reply to a command that is not in flight was accepted")
	}
	overflow := &quernv1.StreamPartError{Error: &quernv1.StreamError{Reason: failure.Overflow.String()}}
	if err := partial([]uint32{0}, overflow); err != nil || slow.err(0) == nil || st.inFlight[id-1] != nil {
		t.Errorf("the last command ended with %v; the batch is in flight: %t; error %v", slow.err(0), st.inFlight[id-1] != nil, err)
	}
}

// TestBatchSettlesBlockingCalls checks that a write in a batch tells the shard which blocking calls
// are settled.
func TestBatchSettlesBlockingCalls(t *testing.T) {
	t.Parallel()
	e := testEngine(1, 1, 4096)
	st := e.streams[0]
	submitted(t, e, &handles.Operation{Method: invoke.GrainWriteSlow, Key: "k", Request: new(quernv1.GrainCommand)})
	if sent := sentBatches(t, st); len(sent) != 0 || st.outstanding != 0 {
		t.Fatalf("the blocking call was sent in %d batches, and takes %d slots of the window", len(sent), st.outstanding)
	}
	if err := st.handle(wire.AppendRawReply(nil, 1, 0, nil)); err != nil {
		t.Fatal(err)
	}
	submitted(t, e, adds(1)...)
	if c := sentBatches(t, st)[0].Commands[0]; c.Number != 1 || c.SettledOther != 1 {
		t.Errorf("got %+v, want number 1 and one settled blocking call", c)
	}
}

// BenchmarkRound measures the client's work for one addition, without a network and on one
// goroutine. Each frame carries 128 additions.
func BenchmarkRound(b *testing.B) {
	for _, size := range []int{1, 16, 128} {
		b.Run(strconv.Itoa(size), func(b *testing.B) {
			e := testEngine(256, 1, 4096)
			st, ops := e.streams[0], adds(128)
			reply, rounds := appendSuccess(nil, 1, len(ops)), make([]*round, len(ops)/size)
			b.ReportAllocs()
			for b.Loop() {
				for i := range rounds {
					rounds[i] = submitted(b, e, ops[i*size:(i+1)*size]...)
				}
				for frame := st.next(); frame != nil; frame = st.next() {
					b.SetBytes(int64(len(frame)))
				}
				if err := st.handle(reply); err != nil {
					b.Fatal(err)
				}
				for i, r := range rounds {
					<-r.wake
					for at := range size {
						r.deliver(at, ops[i*size+at])
					}
					e.rounds.put(r)
				}
			}
			b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N*len(ops)), "ns/add")
		})
	}
}
