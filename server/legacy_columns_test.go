package server_test

import (
	"fmt"
	"math"
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire/op"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// This backend replies to the parts of columns as if it had forwarded them. The value of a key is
// the key's length.
type bulk struct{ fake }

func (*bulk) Submit(op *handles.Operation, _ time.Time, done op.Completer) {
	op.Origin = handles.Origin{Node: origin.Node, Shard: op.Origin.Shard}
	in, _ := op.Request.(*quernv1.CounterServiceAddManyRequest)
	if slices.Contains(in.GetKeys(), "busy") {
		done.Completed(0, failure.New(failure.Overloaded, "busy"))
		return
	}
	out := new(quernv1.CounterServiceAddManyResponse)
	for i, key := range in.GetKeys() {
		delta := int64(1)
		if len(in.GetDeltas()) > 0 {
			delta = in.GetDeltas()[i]
		}
		out.Values = append(out.Values, int64(len(key))*delta)
	}
	op.Passage.Reply, _ = proto.Marshal(out)
	done.Completed(origin.Epoch, nil)
	clear(op.Passage.Reply) // simulates the reuse of the frame that held the reply
}

// addMany registers AddMany as method 5 of a stream.
var addMany = &quernv1.GrainServiceStreamRequest{Methods: []*quernv1.StreamMethod{{Ref: 5, Procedure: handles.CounterAddMany.Procedure}}}

// column returns a column that has one part for each key. The parts are for shards 0, 1 and
// so on.
func column(id uint64, keys ...string) *quernv1.StreamColumn {
	c := &quernv1.StreamColumn{Id: id, Method: 5, Keys: keys}
	for i := range keys {
		c.Shards, c.Counts = append(c.Shards, uint32(i)), append(c.Counts, 1)
	}
	return c
}

func columns(all ...*quernv1.StreamColumn) *quernv1.GrainServiceStreamRequest {
	return &quernv1.GrainServiceStreamRequest{Columns: all}
}

// receiveColumn returns the values or the error of each part of the next column reply.
func receiveColumn(k *testStream) (all []string) {
	k.t.Helper()
	var heard []*quernv1.StreamColumnReply
	for len(heard) == 0 {
		heard = k.receive().GetColumns()
	}
	for _, b := range heard[0].GetReplies() {
		var m quernv1.CounterServiceAddManyResponse
		if err := proto.Unmarshal(b, &m); err != nil {
			k.t.Fatal(err)
		}
		all = append(all, fmt.Sprint(m.GetValues()))
	}
	for _, e := range heard[0].GetErrors() {
		all[e.GetPart()] = e.GetError().GetReason()
	}
	return all
}

// TestStreamColumns checks that the parts of a column from a 0.1.0 client are answered together.
func TestStreamColumns(t *testing.T) { overBoth(t, streamColumns) }

func streamColumns(t *testing.T, openStream streamOpener) {
	t.Helper()
	s := start(t, &bulk{})
	for name, row := range map[string]struct {
		change func(*quernv1.StreamColumn)
		want   []string
	}{
		"parts": {func(*quernv1.StreamColumn) {}, []string{"[1]", "[2]", "[3]"}},
		"of several keys": {func(c *quernv1.StreamColumn) {
			c.Counts = []uint32{2, 1}
			c.Shards = []uint32{3, 200}
			c.Deltas = []int64{1, -1, 2}
		}, []string{"[1 -2]", "[6]"}},
		"one fails":        {func(c *quernv1.StreamColumn) { c.Keys[1] = "busy" }, []string{"[1]", "OVERLOADED", "[3]"}},
		"unknown method":   {func(c *quernv1.StreamColumn) { c.Method = 77 }, slices.Repeat([]string{"UNKNOWN_METHOD"}, 3)},
		"another method":   {func(c *quernv1.StreamColumn) { c.Method = 1 }, slices.Repeat([]string{"UNKNOWN_METHOD"}, 3)},
		"no such shard":    {func(c *quernv1.StreamColumn) { c.Shards[0] = math.MaxUint32 }, []string{"INVALID_FIELD", "[2]", "[3]"}},
		"no named session": {func(c *quernv1.StreamColumn) { c.Numbers = []uint64{0, 1, 0} }, []string{"[1]", "SESSION_EXPIRED", "[3]"}},
		"lists do not fit": {func(c *quernv1.StreamColumn) { c.Counts[0] = 2 }, nil},
	} {
		k := openStream(t, s)
		k.send(addMany)
		c := column(5, "a", "bb", "ccc")
		row.change(c)
		k.send(columns(c))
		if row.want == nil {
			if got := k.reason(); got != failure.InvalidField {
				t.Errorf("%s: the stream ended with %v", name, got)
			}
			continue
		}
		if got := receiveColumn(k); !slices.Equal(got, row.want) {
			t.Errorf("%s: %v", name, got)
		}
	}
}
