//go:build system

package e2e

import (
	"context"
	"errors"
	"iter"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
)

func dialTickers(t *testing.T, addr string, o client.Options) *client.Client {
	t.Helper()
	c, err := client.DialWith(t.Context(), addr, o)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	return c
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
				want++
				if want > 2*perRun {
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
