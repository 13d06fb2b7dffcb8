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

// commands returns n encoded commands whose fields are all 0.
func commands(n int) []byte { return make([]byte, n*wire.CommandBytes) }

// TestReadBatch reads the batches that package proto writes.
func TestReadBatch(t *testing.T) {
	t.Parallel()
	var again wire.Batch // reused across all cases
	for _, all := range [][][]byte{{{}}, {[]byte("a"), []byte(strings.Repeat("b", 200)), nil}, {[]byte(strings.Repeat("c", 70_000))}} {
		want := &quernv1.StreamBatch{Id: 1 << 40, TimeoutMs: 5000, Hops: 1, Requests: all, Commands: commands(len(all))}
		var r requests
		if err := wire.ReadRequest(marshal(t, &quernv1.GrainServiceStreamRequest{Batches: []*quernv1.StreamBatch{want}}), &r); err != nil || len(r.m.GetBatches()) != 1 || !proto.Equal(r.m.GetBatches()[0], want) {
			t.Fatalf("%d requests: written %v, %v", len(all), r.m.GetBatches(), err)
		}
		if err := wire.ReadBatch(marshal(t, want), &again); err != nil || !sameBatch(&again, want) {
			t.Fatalf("%d requests: read %+v, %v", len(all), again, err)
		}
	}
}

// sameBatch reports whether a batch has the header and the requests of a message, and a command for each request.
func sameBatch(b *wire.Batch, m *quernv1.StreamBatch) bool {
	return b.ID == m.GetId() && b.TimeoutMS == m.GetTimeoutMs() && b.Hops == m.GetHops() && slices.Equal(b.Info, m.GetInfo()) &&
		slices.EqualFunc(b.Requests, m.GetRequests(), slices.Equal) && len(b.Commands) == len(b.Requests)
}

func TestBatchesThatDoNotFit(t *testing.T) {
	t.Parallel()
	for name, m := range map[string]*quernv1.StreamBatch{
		"no id":             {Commands: commands(1), Requests: [][]byte{{}}},
		"no request":        {Id: 1, Commands: commands(1)},
		"no command":        {Id: 1, Requests: [][]byte{{}}},
		"fewer commands":    {Id: 1, Commands: commands(2), Requests: make([][]byte, 3)},
		"too many requests": {Id: 1, Commands: commands(wire.MaxBatch + 1), Requests: make([][]byte, wire.MaxBatch+1)},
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
		{Id: 1, Commands: commands(1), Requests: [][]byte{{}}},
		{Id: 300, TimeoutMs: 1, Commands: commands(2), SettledOthers: []uint64{1, 200}, Requests: [][]byte{[]byte("a"), []byte("b")}},
	} {
		b, err := proto.Marshal(m)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(b)
	}
	f.Add(append([]byte{0x08, 1, 0x42, 0, 0x60, 0, 0x60, 5, 0x5a, wire.CommandBytes}, commands(1)...)) // settled_others is not packed
	f.Fuzz(func(t *testing.T, b []byte) {
		var (
			want quernv1.StreamBatch
			got  wire.Batch
		)
		if wire.ReadBatch(b, &got) != nil || proto.Unmarshal(b, &want) != nil {
			return
		}
		if !sameBatch(&got, &want) {
			t.Fatalf("got %+v, want %v", got, &want)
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
