package wire_test

import (
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/wire"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

func TestBatchIsProtobuf(t *testing.T) {
	t.Parallel()
	var again wire.Batch // reused across all cases
	for _, all := range [][][]byte{{{}}, {[]byte("a"), []byte(strings.Repeat("b", 200)), nil}, {[]byte(strings.Repeat("c", 70_000))}} {
		for _, methods := range [][]uint32{{3}, slices.Repeat([]uint32{1, 300, 2}, 1)[:len(all)]} {
			want := &quernv1.StreamBatch{
				Id: 1 << 40, Shard: 255, Number: 1 << 20, Settled: 1000, SettledOther: 7, TimeoutMs: 5000, Methods: methods, Requests: all,
			}
			var r requests
			if err := wire.ReadRequest(marshal(t, &quernv1.GrainServiceStreamRequest{Batches: []*quernv1.StreamBatch{want}}), &r); err != nil || len(r.m.GetBatches()) != 1 || !proto.Equal(r.m.GetBatches()[0], want) {
				t.Fatalf("%d requests: written %v, %v", len(all), r.m.GetBatches(), err)
			}
			encoded, err := proto.Marshal(want)
			if err != nil {
				t.Fatal(err)
			}
			if err := wire.ReadBatch(encoded, &again); err != nil || !proto.Equal(messageOf(&again), want) {
				t.Fatalf("%d requests: read %v, %v", len(all), messageOf(&again), err)
			}
		}
	}
}

// messageOf converts a batch to its protobuf message.
func messageOf(b *wire.Batch) *quernv1.StreamBatch {
	return &quernv1.StreamBatch{
		Id: b.ID, Shard: b.Shard, Number: b.Number, Settled: b.Settled, SettledOther: b.SettledOther, TimeoutMs: b.TimeoutMS,
		Methods: b.Methods, Requests: b.Requests,
	}
}

func TestBatchesThatDoNotFit(t *testing.T) {
	t.Parallel()
	for name, m := range map[string]*quernv1.StreamBatch{
		"no id":             {Methods: []uint32{1}, Requests: [][]byte{{}}},
		"no request":        {Id: 1, Methods: []uint32{1}},
		"no method":         {Id: 1, Requests: [][]byte{{}}},
		"fewer methods":     {Id: 1, Methods: []uint32{1, 2}, Requests: make([][]byte, 3)},
		"more methods":      {Id: 1, Methods: []uint32{1, 2}, Requests: make([][]byte, 1)},
		"too many requests": {Id: 1, Methods: []uint32{1}, Requests: make([][]byte, wire.MaxBatch+1)},
	} {
		b, err := proto.Marshal(m)
		if err != nil {
			t.Fatal(err)
		}
		if err := wire.ReadBatch(b, new(wire.Batch)); err == nil {
			t.Errorf("%s: taken", name)
		}
	}
}

func TestBatchReplyIsProtobuf(t *testing.T) {
	t.Parallel()
	busy := failure.New(failure.Overloaded, "busy")
	want := &quernv1.StreamBatchReply{
		Id: 9, Replies: [][]byte{[]byte("a"), {}, []byte(strings.Repeat("b", 300)), {}},
		Errors: []*quernv1.StreamPartError{{Part: 1, Error: streamError(busy)}}, Later: []uint32{3},
	}
	b, start := wire.BeginBatchReply(nil, 9)
	for _, reply := range want.GetReplies() {
		var at int
		b, at = wire.BeginReply(b)
		b = wire.End(append(b, reply...), at)
	}
	b = wire.End(wire.AppendLater(wire.AppendBatchError(b, 1, busy), 3), start)
	var r responses
	if err := wire.ReadResponse(b, &r); err != nil || len(r.m.GetBatches()) != 1 || !proto.Equal(r.m.GetBatches()[0], want) {
		t.Fatalf("written %v, %v", r.m.GetBatches(), err)
	}
	encoded, err := proto.Marshal(want)
	if err != nil {
		t.Fatal(err)
	}
	var got wire.BatchReply
	for range 2 { // the second pass reuses the slices
		if err := wire.ReadBatchReply(encoded, &got); err != nil || got.ID != 9 || !slices.EqualFunc(got.Replies, want.GetReplies(), slices.Equal) ||
			!slices.Equal(got.Later, want.GetLater()) || len(got.Errors) != 1 || got.Errors[0].Part != 1 || got.Errors[0].Err.Reason != failure.Overloaded {
			t.Fatalf("read %+v, %v", got, err)
		}
	}
	for _, bad := range []*quernv1.StreamBatchReply{
		{Id: 1, Replies: [][]byte{{}}, Later: []uint32{1}},
		{Id: 1, Replies: [][]byte{{}}, Errors: []*quernv1.StreamPartError{{Part: 1, Error: streamError(busy)}}},
	} {
		encoded, err := proto.Marshal(bad)
		if err != nil {
			t.Fatal(err)
		}
		if err := wire.ReadBatchReply(encoded, &got); err == nil {
			t.Errorf("%v: taken", bad)
		}
	}
}

// FuzzReadBatch compares ReadBatch with package proto. If package proto accepts an input,
// ReadBatch must either decode it identically or reject it as inconsistent.
func FuzzReadBatch(f *testing.F) {
	for _, m := range []*quernv1.StreamBatch{
		{Id: 1, Methods: []uint32{1}, Requests: [][]byte{{}}},
		{Id: 300, Shard: 7, Number: 9, Settled: 8, SettledOther: 1, TimeoutMs: 1, Methods: []uint32{1, 200}, Requests: [][]byte{[]byte("a"), []byte("b")}},
	} {
		b, err := proto.Marshal(m)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(b)
	}
	f.Add([]byte{0x08, 1, 0x38, 1, 0x42, 0}) // methods that are not packed
	f.Fuzz(func(t *testing.T, b []byte) {
		var (
			want quernv1.StreamBatch
			got  wire.Batch
		)
		if wire.ReadBatch(b, &got) != nil || proto.Unmarshal(b, &want) != nil {
			return
		}
		want.ProtoReflect().SetUnknown(nil)
		// messageOf omits these fields.
		want.Commands = nil
		want.SettledOthers = nil
		want.Info = nil
		want.Session = 0
		want.Hops = 0
		if !proto.Equal(messageOf(&got), &want) {
			t.Fatalf("got %v, want %v", messageOf(&got), &want)
		}
	})
}

// FuzzReadBatchReply checks that no input from a node makes a client panic or yields an index that
// is out of range.
func FuzzReadBatchReply(f *testing.F) {
	b, err := proto.Marshal(&quernv1.StreamBatchReply{Id: 1, Replies: [][]byte{nil, []byte("x")}, Later: []uint32{1}})
	if err != nil {
		f.Fatal(err)
	}
	f.Add(b)
	f.Fuzz(func(t *testing.T, b []byte) {
		var r wire.BatchReply
		if wire.ReadBatchReply(b, &r) != nil {
			return
		}
		for _, place := range r.Later {
			if int(place) >= len(r.Replies) && !slices.Contains(r.Places, place) {
				t.Fatalf("place %d of %d", place, len(r.Replies))
			}
		}
	})
}
