package server_test

import (
	"context"
	"strconv"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/internal/node"
	"github.com/quern-io/quern/internal/wire/invoke"
	"github.com/quern-io/quern/keyspace"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// wholeNode is a real node that always reports that it is ready.
type wholeNode struct{ *node.Node }

func (wholeNode) Ready() error { return nil }

// TestAnswerOfAnotherShard covers a bulk add whose first key is invalid, so that the reply comes
// from a shard for which the reader has allocated no state. The test can detect a bug only under
// the race detector.
func TestAnswerOfAnotherShard(t *testing.T) {
	t.Parallel()
	const shards = 4096
	n, err := node.Open(t.Context(), node.Config{Store: node.StoreMemory, Shards: shards, Node: "n"})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = n.Close(context.Background()) })
	s := start(t, wholeNode{n})
	byPage := make([][]string, shards/256)
	for i, left := 0, len(byPage); left > 0; i++ {
		key := "k" + strconv.Itoa(i)
		p := keyspace.Shard(key, shards) / 256
		if len(byPage[p]) < 200 {
			byPage[p] = append(byPage[p], key)
			if len(byPage[p]) == 200 {
				left--
			}
		}
	}
	many := func(id uint64, keys ...string) *quernv1.StreamOperation {
		b, err := proto.Marshal(&quernv1.CounterServiceAddManyRequest{Keys: keys})
		if err != nil {
			t.Fatal(err)
		}
		return &quernv1.StreamOperation{Id: id, Method: 2, Request: b}
	}
	home := keyspace.Shard("", shards) / 256
	for round := range 20 {
		k := openStream(t, overFrames(t, s))
		k.send(&quernv1.GrainServiceStreamRequest{Methods: []*quernv1.StreamMethod{{Ref: 2, Procedure: invoke.CounterAddMany.Procedure}}})
		id, sent, heard := uint64(0), 0, 0
		for p := range byPage {
			if uint32(p) == home {
				continue
			}
			id++
			k.send(operations(many(id, "", byPage[p][round])))
			var rest []*quernv1.StreamOperation
			for range 60 {
				id++
				rest = append(rest, many(id, "", "")) // the empty key's shard is in a page of state that is already allocated
			}
			k.send(operations(rest...))
			sent += 61
			for heard < sent {
				heard += len(k.receive().GetReplies())
			}
		}
	}
}
