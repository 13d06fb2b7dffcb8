//go:build long

package peers

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"runtime"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/internal/test/rig/testservice"
)

// clients returns new clients of the node, each with its own connection.
func (n *shelfNode) clients(t *testing.T, count int) []*client.Client {
	t.Helper()
	all, addr := make([]*client.Client, count), addrOf(t, n.process)
	for i := range all {
		all[i] = connect(t, addr, client.Options{})
	}
	return all
}

// awaitFollowers waits until the node has the given number of waiting followers.
func (n *shelfNode) awaitFollowers(ctx context.Context, want int) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	for {
		time.Sleep(50 * time.Millisecond)
		if got, err := n.metric(ctx, "quern_shard_followers"); err != nil || int(got) == want {
			return err
		}
	}
}

// deliveries measures how many entries the followers receive per second while writers append for
// the duration d. Each follower runs the first callback, which reports the entries that it
// receives. The measured time includes the wait until every follower has every entry.
func deliveries(ctx context.Context, d time.Duration, followers, writers int,
	follow func(ctx context.Context, follower int, got func(entries int)) error, ready func() error, write func(writer int) error,
) (float64, error) {
	ctx, stop := context.WithCancelCause(ctx)
	var all sync.WaitGroup
	defer all.Wait()
	defer stop(nil)
	received := make([]struct {
		atomic.Int64

		_ [56]byte // keeps each count in its own cache line
	}, followers)
	for i := range followers {
		all.Go(func() { stop(follow(ctx, i, func(entries int) { received[i].Add(int64(entries)) })) })
	}
	if err := ready(); err != nil {
		return 0, err
	}
	var written atomic.Int64
	began := time.Now()
	if _, err := loop(writers, d, func(_ *rand.Rand, writer int) func() (int, error) {
		return func() (int, error) { written.Add(1); return 1, write(writer) }
	}); err != nil {
		return 0, err
	}
	for i := range received {
		for received[i].Load() < written.Load() && ctx.Err() == nil {
			time.Sleep(time.Millisecond)
		}
	}
	return float64(written.Load()) * float64(followers) / time.Since(began).Seconds(), context.Cause(ctx)
}

// feedDeliveries returns the load on Quern. Each round uses a new feed.
func feedDeliveries(node *shelfNode, clients []*client.Client, followers, writers int) func(context.Context, time.Duration) (float64, error) {
	round := 0
	return func(ctx context.Context, d time.Duration) (float64, error) {
		round++
		key := fmt.Sprint("followed", round)
		return deliveries(ctx, d, followers, writers, func(ctx context.Context, i int, got func(int)) error {
			next := uint64(1)
			for e, err := range feedEntries.Follow(ctx, clients[i%len(clients)], key, 0) {
				if err != nil || e.Seq != next || len(e.Value) != valueBytes {
					return errors.Join(err, fmt.Errorf("a follower got entry %d, want entry %d", e.Seq, next))
				}
				next++
				got(1)
			}
			return nil
		}, func() error { return node.awaitFollowers(ctx, followers) }, func(int) error {
			_, err := appendEntry.Call(ctx, node, key, filler)
			return err
		})
	}
}

// streamDeliveries returns the load on Redis, in which each writer and each follower has its own
// connection.
func streamDeliveries(redis *Redis, followers, writers int) func(context.Context, time.Duration) (float64, error) {
	round := 0
	return func(ctx context.Context, d time.Duration) (float64, error) {
		round++
		key := fmt.Sprint("followed", round)
		connected, err := redis.Locks(ctx, followers+writers)
		if err != nil {
			return 0, err
		}
		defer connected.Close()
		return deliveries(ctx, d, followers, writers, func(ctx context.Context, i int, got func(int)) error {
			c := connected.callers[writers+i]
			defer context.AfterFunc(ctx, func() { _ = c.conn.Close() })()
			for last := "0"; ; {
				n, err := c.readStream(key, &last)
				if err != nil {
					return err
				}
				got(n)
			}
		}, func() error { return nil }, func(writer int) error {
			_, err := connected.callers[writer].do("XADD", key, "*", "v", filler)
			return err
		})
	}
}

// readStream blocks in XREAD until a stream has entries after the ID *last. It reads those entries,
// updates *last, and returns their number.
func (c *redisCaller) readStream(key string, last *string) (n int, err error) {
	_, err = c.do("XREAD", "BLOCK", "0", "STREAMS", key, *last)
	next := func() (text string) {
		if err == nil {
			text, err = readRedis(c.in)
		}
		return text
	}
	next() // the array of the stream's name and its entries
	next() // the name
	n, _ = strconv.Atoi(next())
	for range n {
		next() // the array of the entry's ID and its fields
		*last = next()
		next() // the array of the fields
		next() // the field's name
		if value := next(); err == nil && len(value) != valueBytes {
			err = fmt.Errorf("XREAD returned the value %q", value)
		}
	}
	return n, err
}

// TestCompareFollowers measures the entries that 1,000 followers of one feed receive per second over
// loopback, on the embedded store. It compares them with clients that block in XREAD, on a Redis
// server that syncs before it replies.
func TestCompareFollowers(t *testing.T) {
	rounds, d := comparison(t)
	const followers = 1000
	var figures table
	for _, c := range []struct{ writers, connections int }{{1, followers}, {overLoopback, followers}, {overLoopback, 10}} {
		name := fmt.Sprintf("writers: %d, connections of Quern's followers: %d", c.writers, c.connections)
		t.Run(name, func(t *testing.T) {
			redis, err := StartRedis(t.Context(), Always)
			if errors.Is(err, ErrNoRedis) {
				testservice.Lacking(t, "redis", err.Error())
			}
			must(t, err)
			defer redis.Close()
			node := startShelves(t, t.TempDir())
			result, err := Compare(t.Context(), rounds, d,
				Contender{"feed", feedDeliveries(node, node.clients(t, c.connections), followers, c.writers)},
				Contender{"Redis " + redis.Version + ", XREAD BLOCK, appendfsync always", streamDeliveries(redis, followers, c.writers)})
			report(t, result, err)
			figures.compare(name, ratioColumn, result, 0, 1)
		})
	}
	figures.publish(t)
}

// TestCompareFollowerDelay measures the time from a writer's acknowledgment to a follower's receipt,
// with 100 entries a second and 100 followers that each have their own connection.
func TestCompareFollowerDelay(t *testing.T) {
	rounds, d := comparison(t)
	const followers, every = 100, 10 * time.Millisecond
	entries := max(1, int(time.Duration(rounds)*d/every))
	node := startShelves(t, t.TempDir())
	received := make([][]time.Time, followers)
	var all sync.WaitGroup
	for i, c := range node.clients(t, followers) {
		all.Go(func() {
			for _, err := range feedEntries.Follow(t.Context(), c, "followed", 0) {
				if err != nil {
					t.Error(err)
					return
				}
				received[i] = append(received[i], time.Now())
				if len(received[i]) == entries {
					return
				}
			}
		})
	}
	must(t, node.awaitFollowers(t.Context(), followers))
	acknowledged, ticker := make([]time.Time, entries), time.NewTicker(every)
	defer ticker.Stop()
	for i := range acknowledged {
		<-ticker.C
		_, err := appendEntry.Call(t.Context(), node, "followed", filler)
		acknowledged[i] = time.Now()
		must(t, err)
	}
	all.Wait()
	var delays []time.Duration
	for _, times := range received {
		for i, at := range times {
			delays = append(delays, max(0, at.Sub(acknowledged[i])))
		}
	}
	slices.Sort(delays)
	if t.Failed() {
		return
	}
	var figures table
	for _, percent := range []int{50, 99} {
		figures.set("100 followers, 100 entries a second", "", fmt.Sprint("p", percent), short(delays[len(delays)*percent/100].Seconds()*1000)+" ms")
	}
	figures.publish(t)
}

// TestCompareIdleFollowers measures how much 100 clients with 1,000 idle followers each add to the
// node's resident memory. That figure includes the garbage that the node has not collected yet.
func TestCompareIdleFollowers(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("the resident memory of another process is known only on Linux")
	}
	comparison(t)
	followers := shrunk(t, 100_000)
	var figures table
	for _, feeds := range []int{1, 1000, 100_000} {
		name := fmt.Sprintf("feeds: %d", feeds)
		t.Run(name, func(t *testing.T) {
			node := startShelves(t, t.TempDir())
			resident := func() float64 {
				status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", node.process.PID()))
				must(t, err)
				kib, err := figureAfter(status, "VmRSS:")
				must(t, err)
				return kib * 1024
			}
			clients := node.clients(t, 100)
			before := resident()
			ctx, stop := context.WithCancel(t.Context())
			var all sync.WaitGroup
			defer all.Wait()
			defer stop()
			for i := range followers {
				all.Go(func() {
					for e, err := range feedEntries.Follow(ctx, clients[i%len(clients)], "idle"+strconv.Itoa(i%feeds), 0) {
						if ctx.Err() == nil {
							t.Errorf("an idle follower got %v, %v", e, err)
						}
					}
				})
			}
			must(t, node.awaitFollowers(ctx, followers))
			time.Sleep(time.Second) // the metric also counts the first poll of each follower, which does not wait
			must(t, node.awaitFollowers(ctx, followers))
			figures.set(name, "", "resident memory per follower", short((resident()-before)/float64(followers))+" bytes")
		})
	}
	figures.publish(t)
}
