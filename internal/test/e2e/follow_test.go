//go:build system

package e2e

import (
	"context"
	"errors"
	"iter"
	"path/filepath"
	"runtime"
	"strconv"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/feedpage"
	"github.com/quern-io/quern/internal/test/rig/tier"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// The kind Ticker keeps a feed in which each entry's value is its sequence number.
var (
	tickerFeed = grains.NewFeed[uint64]("Ticker", "ticks").Public()
	tickerTick = grains.Write[struct{}, uint64]("Ticker", "Tick")
	tickerLast = grains.Read[struct{}, uint64]("Ticker", "Last")
)

// openTickers opens a node that serves the kind Ticker.
func openTickers(t *testing.T, cfg quern.Config) *quern.Node {
	t.Helper()
	cfg.Kinds = []*grains.Kind{grains.New("Ticker",
		grains.OnWrite(tickerTick, func(_ *struct{}, t *grains.Turn, _ struct{}) (uint64, error) {
			return tickerFeed.Append(t, tickerFeed.Last(t)+1), nil
		}),
		grains.OnRead(tickerLast, func(_ *struct{}, t *grains.View, _ struct{}) (uint64, error) { return tickerFeed.Last(t), nil }),
	).Keeps(tickerFeed)}
	n, err := quern.Open(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = n.Close(context.WithoutCancel(t.Context())) })
	return n
}

func dialTickers(t *testing.T, addr string, o client.Options) *client.Client {
	t.Helper()
	c, err := client.DialWith(t.Context(), addr, o)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	return c
}

// awaitFollowers waits until the given number of polls is waiting on a node.
func awaitFollowers(t *testing.T, n *quern.Node, want int) {
	t.Helper()
	for end := time.Now().Add(time.Minute); metric(t, n.Metrics(), "quern_shard_followers") != want; time.Sleep(2 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("the node has %d followers, want %d", metric(t, n.Metrics(), "quern_shard_followers"), want)
		}
	}
}

// endOf returns the error with which a watcher or a follower ends.
func endOf[T any](values iter.Seq2[T, error]) (err error) {
	for _, err = range values {
	}
	return err
}

// TestFollowersSurviveARestart restarts a node while clients follow a feed and watch a read method
// over each type of connection.
func TestFollowersSurviveARestart(t *testing.T) {
	t.Parallel()
	const perRun = 50
	cfg := quern.Config{DataDir: t.TempDir(), Listen: "127.0.0.1:0", Shards: 2}
	n := openTickers(t, cfg)
	cfg.Listen = n.GRPCAddr()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	var all sync.WaitGroup
	for _, o := range []client.Options{{}, {GRPC: true}, {Unary: true}, {Patience: -1}} {
		c := dialTickers(t, cfg.Listen, o)
		all.Go(func() {
			want := uint64(1)
			for e, err := range tickerFeed.Follow(ctx, c, "k", 0) {
				if err != nil || e.Seq != want || e.Value != want {
					t.Errorf("%+v: got %+v, %v; want entry %d", o, e, err, want)
					return
				}
				if want++; want > 2*perRun {
					return
				}
			}
		})
		all.Go(func() {
			next := uint64(0)
			for last, err := range tickerLast.Watch(ctx, c, "k", struct{}{}) {
				if err != nil || last < next {
					t.Errorf("%+v: got %d, %v; want at least %d", o, last, err, next)
					return
				}
				if next = last + 1; last == 2*perRun {
					return
				}
			}
		})
	}
	first := n
	all.Go(func() {
		if err := endOf(tickerFeed.Follow(ctx, first, "k", 0)); !errors.Is(err, failure.Stopping) {
			t.Errorf("a follower in the node's process ended with %v, want STOPPING", err)
		}
	})
	awaitFollowers(t, n, 9)
	for i := range 2 * perRun {
		if i == perRun {
			if err := n.Close(ctx); err != nil {
				t.Fatal(err)
			}
			n = openTickers(t, cfg)
		}
		if _, err := tickerTick.Call(ctx, n, "k", struct{}{}); err != nil {
			t.Fatal(err)
		}
	}
	all.Wait()
	awaitFollowers(t, n, 0)
}

func TestFollowersNeedTheRightToRead(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "access.yaml")
	accessFile(t, path, []string{"one"}, "read Ticker a*")
	n := openTickers(t, quern.Config{Store: quern.StoreMemory, Listen: "127.0.0.1:0", Access: path, MaxFollowers: 4})
	ctx, cancel := context.WithTimeout(t.Context(), 25*time.Second) // shorter than the wait of a poll
	defer cancel()
	ended := make(chan error, 4)
	var c *client.Client
	for _, unary := range []bool{true, false} {
		to := dialTickers(t, n.GRPCAddr(), client.Options{Unary: unary, Token: func() (string, error) { return "one", nil }})
		if err := endOf(tickerFeed.Follow(ctx, to, "b", 0)); !errors.Is(err, failure.Denied) {
			t.Errorf("following another grain ended with %v, want DENIED", err)
		}
		go func() { ended <- endOf(tickerFeed.Follow(ctx, to, "a", 0)) }()
		go func() { ended <- endOf(tickerLast.Watch(ctx, to, "a", struct{}{})) }()
		c = to
	}
	for metric(t, n.Metrics(), "quern_shard_follower_replies_total") < 4 && ctx.Err() == nil {
		time.Sleep(time.Millisecond)
	}
	awaitFollowers(t, n, 4)
	if err := endOf(tickerFeed.Follow(ctx, c, "a", 0)); !errors.Is(err, failure.TooManyFollowers) || c.Stats().Retries > 0 {
		t.Errorf("a follower beyond the limit ended with %v after %d retries, want TOO_MANY_FOLLOWERS at once", err, c.Stats().Retries)
	}
	accessFile(t, path, []string{"two"}, "read Ticker a*")
	for range cap(ended) {
		if err := <-ended; !errors.Is(err, failure.Unauthenticated) {
			t.Errorf("after the token was revoked, a follower or watcher ended with %v, want UNAUTHENTICATED", err)
		}
	}
	awaitFollowers(t, n, 0)
}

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
		m := &quernv1.GrainServiceStreamRequest{Methods: []*quernv1.StreamMethod{{Ref: 1, Procedure: handles.GrainPoll.Procedure}}}
		for id := first; id < first+perFrame; id++ {
			request, _ := proto.Marshal(&quernv1.GrainServicePollRequest{
				Kind: "Ticker", Key: "room-" + strconv.Itoa(id), Method: handles.GrainFollow,
				Request: feedpage.Request{Feed: "ticks"}.Append(nil), Digest: handles.PollDigest(nil),
			})
			m.Operations = append(m.Operations, &quernv1.StreamOperation{Id: uint64(id), Method: 1, Request: request})
		}
		if err := stream.Send(m); err != nil {
			t.Fatal(err)
		}
	}
	awaitFollowers(t, n, followers)
	for end := time.Now().Add(20 * time.Second); metric(t, n.Metrics(), "quern_shard_follower_reads_total") < followers && time.Now().Before(end); {
		time.Sleep(2 * time.Millisecond)
	}
	heap, goroutines := measure()
	each := (heap - heapBefore) / followers
	if t.Logf("%d bytes per follower", each); each > 2048 || goroutines > goroutinesBefore+followers/10 {
		t.Errorf("%d idle followers take %d bytes each and %d goroutines, want at most 2,048 bytes and few goroutines", followers, each, goroutines-goroutinesBefore)
	}
}
