package wire_test

import (
	"fmt"
	"math"
	"reflect"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/wire"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

func marshal(t *testing.T, m proto.Message) []byte {
	t.Helper()
	b, err := proto.Marshal(m)
	if err != nil {
		t.Fatal(err)
	}
	return b
}

// TestBatchIsProtobuf writes batches, passes them through package proto, and reads them.
func TestBatchIsProtobuf(t *testing.T) {
	t.Parallel()
	commands := []wire.Command{
		{Hash: 0x0102, Method: 3, Session: 4, Number: 0x0500, Settled: 0x04fa},
		{Hash: math.MaxUint16, Method: 1024},
		{Method: 1, Session: 16_384, Number: math.MaxUint64, Settled: math.MaxUint64 - math.MaxUint16, SettledOther: 1 << 50},
	}
	requests := [][]byte{{}, []byte("a"), []byte(strings.Repeat("b", 70_000))}
	var (
		w   wire.BatchWriter
		got wire.Batch
	)
	for _, n := range []int{3, 1, 2} {
		size := 0
		w.Reset()
		for i := range n {
			w.SetInfo([]byte("who"))
			w.Add(&commands[i])
			size += wire.BatchRequestBytes(len(requests[i]))
		}
		b := w.Append(nil, &wire.Batch{ID: 300, TimeoutMS: 5000, Hops: 1}, size)
		for _, request := range requests[:n] {
			b = wire.AppendBatchRequest(b, request)
		}
		var frame quernv1.GrainServiceStreamRequest
		if err := proto.Unmarshal(b, &frame); err != nil || len(frame.GetBatches()) != 1 {
			t.Fatalf("%d commands: the frame has %d batches, error %v", n, len(frame.GetBatches()), err)
		}
		m := frame.GetBatches()[0]
		if want := []byte{2, 1, 3, 0, 4, 0, 6, 0, 0, 5, 0, 0, 0, 0, 0, 0}; !slices.Equal(m.GetCommands()[:wire.CommandBytes], want) {
			t.Errorf("the first command is encoded as %v, want %v", m.GetCommands()[:wire.CommandBytes], want)
		}
		if err := wire.ReadBatch(marshal(t, m), &got); err != nil {
			t.Fatal(err)
		}
		if got.ID != 300 || got.TimeoutMS != 5000 || got.Hops != 1 || string(got.Info) != "who" || len(got.Infos) > 0 ||
			!slices.Equal(got.Commands, commands[:n]) || !slices.EqualFunc(got.Requests, requests[:n], slices.Equal) {
			t.Errorf("%d commands: read batch %d with the commands %+v", n, got.ID, got.Commands)
		}
	}
}

// TestInfosOfABatch checks that a batch holds an info wherever it changes, and that a batch whose
// places are out of order or out of range is rejected.
func TestInfosOfABatch(t *testing.T) {
	t.Parallel()
	long := strings.Repeat("x", 300)
	var (
		w        wire.BatchWriter
		requests []byte
		frame    quernv1.GrainServiceStreamRequest
		got      wire.Batch
	)
	for _, info := range []string{"", long, long, "b", "", ""} {
		w.SetInfo([]byte(info))
		w.Add(&wire.Command{})
		requests = wire.AppendBatchRequest(requests, nil)
	}
	if err := proto.Unmarshal(append(w.Append(nil, &wire.Batch{ID: 1}, len(requests)), requests...), &frame); err != nil {
		t.Fatal(err)
	}
	m := frame.GetBatches()[0]
	want := []wire.BatchInfo{{Place: 1, Info: []byte(long)}, {Place: 3, Info: []byte("b")}, {Place: 4}}
	if err := wire.ReadBatch(marshal(t, m), &got); err != nil || len(got.Info) > 0 || !reflect.DeepEqual(got.Infos, want) {
		t.Errorf("got the infos %q and %v, error %v", got.Info, got.Infos, err)
	}
	for _, place := range []uint32{0, 2, 3, 6, math.MaxUint32} {
		m.Infos[2].Place = place
		if wire.ReadBatch(marshal(t, m), &got) == nil {
			t.Errorf("the places 1, 3 and %d were accepted", place)
		}
	}
}

func TestMalformedCommands(t *testing.T) {
	t.Parallel()
	one := make([]byte, wire.CommandBytes)
	negative := slices.Clone(one)
	negative[6] = 1
	for name, m := range map[string]*quernv1.StreamBatch{
		"a truncated command":       {Commands: one[1:]},
		"more commands":             {Commands: slices.Repeat(one, 2)},
		"a negative settled number": {Commands: negative},
		"half a pair":               {Commands: one, SettledOthers: []uint64{0}},
		"an index out of range":     {Commands: one, SettledOthers: []uint64{1, 5}},
	} {
		m.Id, m.Requests = 1, [][]byte{{}}
		if err := wire.ReadBatch(marshal(t, m), new(wire.Batch)); err == nil {
			t.Errorf("a batch with %s was accepted", name)
		}
	}
}

func TestPartialBatchReply(t *testing.T) {
	t.Parallel()
	b, start := wire.BeginBatchReply(nil, 9)
	for _, reply := range []string{"x", "", "", "y"} {
		var at int
		b, at = wire.BeginReply(b)
		b = wire.End(append(b, reply...), at)
	}
	b = wire.AppendBatchError(wire.AppendLater(b, 200), 3, failure.New(failure.Overloaded, "busy"))
	b = wire.End(wire.AppendPlaces(b, []uint32{7, 200, 3, 0}), start)
	var frame quernv1.GrainServiceStreamResponse
	if err := proto.Unmarshal(b, &frame); err != nil {
		t.Fatal(err)
	}
	var r wire.BatchReply
	if err := wire.ReadBatchReply(marshal(t, frame.GetBatches()[0]), &r); err != nil {
		t.Fatal(err)
	}
	var got []string
	_ = r.Each(func(index int, reply []byte, e *failure.Error, later bool) error {
		got = append(got, fmt.Sprintf("%d %q %t %t", index, reply, e != nil, later))
		return nil
	})
	if want := []string{`7 "x" false false`, `200 "" false true`, `3 "" true false`, `0 "y" false false`}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
	for name, m := range map[string]*quernv1.StreamBatchReply{
		"fewer places than replies": {Places: []uint32{1}},
		"a repeated place":          {Places: []uint32{1, 1}},
		"a place out of range":      {Places: []uint32{1, wire.MaxBatch}},
		"an unlisted deferred call": {Places: []uint32{1, 2}, Later: []uint32{0}},
		"an unlisted error":         {Places: []uint32{1, 2}, Errors: []*quernv1.StreamPartError{{}}},
	} {
		m.Id, m.Replies = 1, make([][]byte, 2)
		if err := wire.ReadBatchReply(marshal(t, m), &r); err == nil {
			t.Errorf("a reply with %s was accepted", name)
		}
	}
}
