package client

import (
	"strconv"
	"strings"
	"testing"

	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// TestIdleStreamKeepsNoLargeBuffer checks that a stream does not retain the buffer of a large
// frame after sending the frame.
func TestIdleStreamKeepsNoLargeBuffer(t *testing.T) {
	t.Parallel()
	st := newStream(&engine{shards: 1}, 0, nil, &quernv1.StreamHello{})
	for range 2 { // one sealed frame and one unsealed frame
		st.out.operations = make([]byte, 2*keptBuffer)
		st.seal()
	}
	st.out.operations = make([]byte, 2*keptBuffer)
	for range 3 {
		if b := st.next(); len(b) != 2*keptBuffer {
			t.Fatalf("a frame of %d bytes", len(b))
		}
	}
	if b := st.next(); b != nil {
		t.Fatalf("another frame, of %d bytes", len(b))
	}
	for _, b := range append(st.engine.spare, st.buffer, st.out.operations) {
		if cap(b) > keptBuffer {
			t.Errorf("it keeps a buffer of %d bytes", cap(b))
		}
	}
}

// TestSealedFramesLeaveInOrder checks that sealed frames are sent in order and that their buffers
// are reused.
func TestSealedFramesLeaveInOrder(t *testing.T) {
	t.Parallel()
	st := newStream(&engine{shards: 1}, 0, nil, &quernv1.StreamHello{})
	next := byte(0)
	for want := byte(0); want < 60; {
		for range 3 {
			st.out.operations = append(st.out.operations, next)
			next++
			st.seal()
		}
		for b := st.next(); b != nil; b = st.next() {
			if len(b) != 1 || b[0] != want {
				t.Fatalf("got %v, want %d", b, want)
			}
			want++
		}
	}
	if len(st.engine.spare) == 0 {
		t.Error("no buffer is used again")
	}
}

// TestOwnersOfStreams checks that recording a shard's owner for one stream does not change the
// owner recorded for the other streams.
func TestOwnersOfStreams(t *testing.T) {
	t.Parallel()
	const shards = 100
	e := &engine{shards: shards, owners: owners{last: make([]*handles.Origin, shards)}}
	one, two := newStream(e, 0, nil, nil), newStream(e, 1, nil, nil)
	e.streams = []*stream{one, two, nil}
	for step, s := range []struct {
		on       *stream
		epoch    uint64
		node     string
		one, two handles.Origin
	}{
		{one, 5, "a", handles.Origin{Node: "a", Shard: 77, Epoch: 5}, handles.Origin{}},
		{two, 5, "a", handles.Origin{Node: "a", Shard: 77, Epoch: 5}, handles.Origin{Node: "a", Shard: 77, Epoch: 5}},
		{two, 6, "b", handles.Origin{Node: "a", Shard: 77, Epoch: 5}, handles.Origin{Node: "b", Shard: 77, Epoch: 6}},
		{one, 7, "a", handles.Origin{Node: "a", Shard: 77, Epoch: 7}, handles.Origin{Node: "b", Shard: 77, Epoch: 6}},
		{two, 7, "a", handles.Origin{Node: "a", Shard: 77, Epoch: 7}, handles.Origin{Node: "a", Shard: 77, Epoch: 7}},
	} {
		e.owners.set(&s.on.owners, e.streams, 77, s.epoch, []byte(s.node))
		if got := *e.owners.of(&one.owners, 77); got != s.one {
			t.Errorf("step %d: one says %+v, want %+v", step, got, s.one)
		}
		if got := *e.owners.of(&two.owners, 77); got != s.two {
			t.Errorf("step %d: two says %+v, want %+v", step, got, s.two)
		}
	}
	if got := *e.owners.of(&one.owners, 78); got != (handles.Origin{}) {
		t.Errorf("another shard: %+v", got)
	}
}

// TestFramesFitTheNode checks that no frame exceeds the node's limit, however much is pending. An
// oversized frame would end the stream and interrupt all of the stream's calls.
func TestFramesFitTheNode(t *testing.T) {
	t.Parallel()
	const shards = 256
	id := strings.Repeat("i", 16)
	begin := func(limit int) *stream {
		e := &engine{shards: shards, owners: owners{last: make([]*handles.Origin, shards)}, sessions: make([]*session, shards)}
		for shard := range uint32(shards) {
			e.sessions[shard] = &session{shard: shard, id: id, state: sessionOpen, generation: 1}
		}
		st := newStream(e, 0, nil, &quernv1.StreamHello{Window: 4096, MaxFrameBytes: uint32(limit), WideBatches: limit%2 == 0})
		e.streams, e.ownStreams = []*stream{st}, 1
		return st
	}
	put := func(t *testing.T, st *stream, op *handles.Operation) {
		t.Helper()
		submitted(t, st.engine, op)
	}
	of := func(value int) *handles.Operation {
		return &handles.Operation{Method: invoke.MapPut, Key: "k", Request: &quernv1.MapServicePutRequest{Key: "k", Value: make([]byte, value)}}
	}
	check := func(t *testing.T, st *stream, limit int) {
		t.Helper()
		for b := st.next(); b != nil; b = st.next() {
			if len(b) > limit {
				t.Errorf("a frame of %d bytes, the node takes %d", len(b), limit)
			}
		}
		if failed := st.engine.stats.Failed; failed > 0 {
			t.Errorf("%d operations failed", failed)
		}
	}
	for name, more := range map[string]func(*stream){
		"sessions are asked for": func(st *stream) {
			for shard := range uint32(20) {
				st.open(shard)
			}
		},
		"another one": func(st *stream) { put(t, st, of(1)) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			const limit = 1 << 20
			st := begin(limit)
			put(t, st, of(1))
			check(t, st, limit)
			put(t, st, of(1))
			put(t, st, of(limit-40))
			more(st)
			check(t, st, limit)
		})
	}
	t.Run("a node that takes little", func(t *testing.T) {
		t.Parallel()
		for limit := 16 << 10; limit < 16<<10+300; limit++ {
			st := begin(limit)
			for shard := range uint32(shards) {
				key := strings.Repeat("k", 60+int(shard)%7) + strconv.Itoa(int(shard))
				put(t, st, &handles.Operation{
					Method: invoke.CounterAdd, Key: key,
					Request: &quernv1.CounterServiceAddRequest{Key: key}, Reply: &quernv1.CounterServiceAddResponse{},
				})
			}
			check(t, st, limit)
		}
	})
	t.Run("nothing but sessions", func(t *testing.T) {
		t.Parallel()
		st := begin(300)
		for shard := range uint32(shards) {
			st.open(shard)
		}
		check(t, st, 300)
	})
}
