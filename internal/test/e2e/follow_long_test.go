//go:build long

package e2e

import (
	"runtime"
	"strconv"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/internal/test/rig/poll"
	"github.com/quern-io/quern/internal/test/rig/tier"
	"github.com/quern-io/quern/internal/values/feedpage"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// TestIdleFollowersAreSmall gives each follower its own grain, which is the most expensive case.
// The polls come from a plain stream, so that the only memory that the followers use on the heap
// is the node's.
func TestIdleFollowersAreSmall(t *testing.T) { // not parallel, because it measures the heap
	if tier.Race {
		t.Skip("the race detector changes the sizes of objects")
	}
	const followers, perFrame = 10_000, 500
	n := openTickers(t, quern.Config{Store: quern.StoreMemory, Listen: "127.0.0.1:0", Shards: 16})
	conn, err := grpc.NewClient(n.GRPCAddr(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	stream, err := quernv1.NewGrainServiceClient(conn).Stream(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	measure := func() (heap int64, goroutines int) {
		var m runtime.MemStats
		runtime.GC()
		runtime.GC() // the second collection empties the pools
		runtime.ReadMemStats(&m)
		return int64(m.HeapAlloc), runtime.NumGoroutine()
	}
	heapBefore, goroutinesBefore := measure()
	for first := 1; first <= followers; first += perFrame {
		m := &quernv1.GrainServiceStreamRequest{Methods: []*quernv1.StreamMethod{{Ref: 1, Procedure: invoke.GrainPoll.Procedure}}}
		for id := first; id < first+perFrame; id++ {
			request, _ := proto.Marshal(&quernv1.GrainServicePollRequest{
				Kind: "Ticker", Key: "room-" + strconv.Itoa(id), Method: invoke.GrainFollow,
				Request: feedpage.Request{Feed: "ticks"}.Append(nil), Digest: invoke.PollDigest(nil),
			})
			m.Operations = append(m.Operations, &quernv1.StreamOperation{Id: uint64(id), Method: 1, Request: request})
		}
		if err := stream.Send(m); err != nil {
			t.Fatal(err)
		}
	}
	awaitFollowers(t, n, followers)
	poll.Within(t, time.Minute, "every follower has had its read", func() bool {
		return metric(t, n.Metrics(), "quern_shard_follower_reads_total") >= followers
	})
	heap, goroutines := measure()
	each := (heap - heapBefore) / followers
	t.Logf("%d bytes per follower", each)
	if each > 2048 || goroutines > goroutinesBefore+followers/10 {
		t.Errorf("%d idle followers take %d bytes each and %d goroutines, want at most 2,048 bytes and few goroutines", followers, each, goroutines-goroutinesBefore)
	}
}
