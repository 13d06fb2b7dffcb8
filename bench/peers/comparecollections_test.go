//go:build long

package peers

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"os"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/internal/test/rig/nodeproc"
	"github.com/quern-io/quern/internal/test/rig/testservice"
)

// shrinkEnv names an environment variable for quick trial runs. The sizes of the large collections
// are divided by its value.
const shrinkEnv = "QUERN_BENCH_PEERS_SHRINK"

// shrunk returns the size of a large collection, divided by the value of shrinkEnv if that
// variable is set.
func shrunk(t *testing.T, entries int) int {
	t.Helper()
	s := os.Getenv(shrinkEnv)
	if s == "" {
		return entries
	}
	by, err := strconv.Atoi(s)
	if err != nil || by < 1 || by > 1000 {
		t.Fatalf("%s: %q is not a number from 1 to 1000", shrinkEnv, s)
	}
	return entries / by
}

// shelfNode holds a node's process and a client of that node. The node serves the kind Shelf from
// the embedded store.
type shelfNode struct {
	*client.Client

	process *nodeproc.Process
	metrics string // the URL
}

func startShelves(t *testing.T, data string) *shelfNode {
	t.Helper()
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	n := &shelfNode{process: serve(t, self, data)}
	n.Client = connect(t, addrOf(t, n.process), client.Options{})
	at, err := n.process.Ready(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	n.metrics = "http://" + at.HTTP + "/metrics"
	return n
}

// restart replaces the node's process, and so empties the node's cache.
func (n *shelfNode) restart(t *testing.T, data string) {
	t.Helper()
	if _, err := n.process.Stop(t.Context()); err != nil {
		t.Fatal(err)
	}
	*n = *startShelves(t, data)
}

// figureAfter returns the number that follows label at the start of a line.
func figureAfter(text []byte, label string) (float64, error) {
	_, rest, _ := strings.Cut(string(text), "\n"+label)
	var figure float64
	if _, err := fmt.Sscan(rest, &figure); err != nil {
		return 0, fmt.Errorf("no figure after %q: %w", label, err)
	}
	return figure, nil
}

// journalBytes returns the number of bytes that the node has written to its journal.
func (n *shelfNode) journalBytes(ctx context.Context) (float64, error) {
	return n.metric(ctx, "quern_store_journal_bytes_total")
}

// metric returns the value of one of the node's metrics.
func (n *shelfNode) metric(ctx context.Context, name string) (float64, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, n.metrics, nil)
	if err != nil {
		return 0, err
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return 0, err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err != nil {
		return 0, err
	}
	return figureAfter(text, name+" ")
}

// TestCompareCollections measures appends to feeds and updates of a leaderboard over loopback, on
// the embedded store. It compares them with a Redis server that syncs before it replies.
func TestCompareCollections(t *testing.T) {
	rounds, d := comparison(t)
	var figures table
	compare := func(name string, loads func(t *testing.T, node *shelfNode, redis *Redis) (own, peer Contender)) {
		t.Run(name, func(t *testing.T) {
			redis, err := StartRedis(t.Context(), Always)
			if errors.Is(err, ErrNoRedis) {
				testservice.Lacking(t, "redis", err.Error())
			}
			if err != nil {
				t.Fatal(err)
			}
			defer redis.Close()
			own, peer := loads(t, startShelves(t, t.TempDir()), redis)
			peer.Name = "Redis " + redis.Version + ", " + peer.Name + ", appendfsync always"
			result, err := Compare(t.Context(), rounds, d, own, peer)
			report(t, result, err)
			figures.compare(name, ratioColumn, result, 0, 1)
		})
	}
	compare("append 100 bytes to one of 1,000 feeds", func(_ *testing.T, node *shelfNode, redis *Redis) (own, peer Contender) {
		keys := Keys("k", 1000)
		return Contender{"feed", calling(overLoopback, func(ctx context.Context, chance *rand.Rand) error {
			_, err := appendEntry.Call(ctx, node, keys[chance.IntN(len(keys))], filler)
			return err
		})}, Contender{"XADD", redis.StreamAddFor(overLoopback, len(keys), filler)}
	})
	compare("update a score in a table of 100,000", func(t *testing.T, node *shelfNode, redis *Redis) (own, peer Contender) {
		t.Helper()
		players := Keys("player:", shrunk(t, 100_000))
		fillWith(t, node, fillScores, "board", len(players))
		if err := redis.FillScores(t.Context(), len(players)); err != nil {
			t.Fatal(err)
		}
		return Contender{"tables", calling(overLoopback, func(ctx context.Context, chance *rand.Rand) error {
			_, err := addPoint.Call(ctx, node, "board", players[chance.IntN(len(players))])
			return err
		})}, Contender{"ZINCRBY", redis.ScoreIncrFor(overLoopback, len(players))}
	})
	figures.publish(t)
}

// metered is a load on one node that also counts the bytes that the node writes to its journal.
type metered struct {
	node   *shelfNode
	before func() // if not nil, called before each round
	call   func(context.Context, *rand.Rand) error

	calls atomic.Int64
	bytes float64
}

func (m *metered) run(ctx context.Context, d time.Duration) (float64, error) {
	if m.before != nil {
		m.before()
	}
	start, err := m.node.journalBytes(ctx)
	if err != nil {
		return 0, err
	}
	rate, err := calling(overLoopback, func(ctx context.Context, chance *rand.Rand) error {
		m.calls.Add(1)
		return m.call(ctx, chance)
	})(ctx, d)
	end, unread := m.node.journalBytes(ctx)
	m.bytes += end - start
	return rate, errors.Join(err, unread)
}

func (m *metered) bytesPerCall() string { return short(m.bytes / float64(m.calls.Load())) }

// TestCompareCollectionSizes measures writes to one collection with a million entries, and compares
// them with the same writes to a collection with 100 entries.
func TestCompareCollectionSizes(t *testing.T) {
	rounds, d := comparison(t)
	const few = 100
	many, data := shrunk(t, 1_000_000), t.TempDir()
	node := startShelves(t, data)
	fillWith(t, node, fillFeed, "large", many)
	fillWith(t, node, fillTable, "large", many)
	fillWith(t, node, fillTable, "small", few)

	var figures table
	compare := func(name string, large, small *metered) {
		result, err := Compare(t.Context(), rounds, d, Contender{name, large.run}, Contender{"100 entries", small.run})
		report(t, result, err)
		figures.compare(name, ratioColumn, result, 0, 1)
		figures.set(name, result.Names[1], "bytes written per call, large and small", large.bytesPerCall()+" and "+small.bytesPerCall())
	}
	appending := func(key *string) *metered {
		return &metered{node: node, call: func(ctx context.Context, _ *rand.Rand) error {
			_, err := appendEntry.Call(ctx, node, *key, filler)
			return err
		}}
	}
	var puts atomic.Int64
	putting := func(key string, entry func(*rand.Rand) int) *metered {
		return &metered{node: node, call: func(ctx context.Context, chance *rand.Rand) error {
			value := strconv.FormatInt(puts.Add(1), 10) // so that every put changes its entry
			_, err := putEntry.Call(ctx, node, key, item{entry(chance), value + filler[len(value):]})
			return err
		}}
	}
	anyOfFew := func(chance *rand.Rand) int { return chance.IntN(few) }

	// Appends make a feed grow, so each round starts with a new small one.
	feed, feeds := "", 0
	small := appending(&feed)
	small.before = func() {
		feeds++
		feed = fmt.Sprintf("f%04d", feeds) // the same length as the large feed's key
		fillWith(t, node, fillFeed, feed, few)
	}
	compare("append", appending(new("large")), small)
	compare("cached put", putting("large", func(chance *rand.Rand) int { return anyOfFew(chance) * (many / few) }), putting("small", anyOfFew))

	// A restart empties the node's cache. The stride is prime, so every entry is visited before
	// any is repeated.
	var visited atomic.Int64
	cold := putting("large", func(*rand.Rand) int { return int(visited.Add(1) * 611_953 % int64(many)) })
	cold.before = func() { node.restart(t, data) }
	warm := putting("small", anyOfFew)
	warm.before = func() { fillWith(t, node, fillTable, "small", few) }
	compare("cold put", cold, warm)
	figures.publish(t)
}

// startSmallNode starts a node that has 256 MiB of memory, and fills a table. A node assumes that
// its memory is twice its GOMEMLIMIT.
func startSmallNode(t *testing.T, key string, entries int) *shelfNode {
	t.Helper()
	t.Setenv("GOMEMLIMIT", "128MiB")
	node := startShelves(t, t.TempDir())
	fillWith(t, node, fillTable, key, entries)
	return node
}

// TestCompareCollectionMemory measures random reads and writes of a table that is several times
// larger than the node's memory, and reports the peak of the node's resident memory.
func TestCompareCollectionMemory(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("the peak of resident memory is known only on Linux")
	}
	rounds, d := comparison(t)
	entries := shrunk(t, 10_000_000)
	node := startSmallNode(t, "large", entries)
	result, err := Compare(t.Context(), rounds, d,
		Contender{"get", calling(overLoopback, func(ctx context.Context, chance *rand.Rand) error {
			value, err := getEntry.Call(ctx, node, "large", chance.IntN(entries))
			if err == nil && value != filler {
				err = fmt.Errorf("got the value %q", value)
			}
			return err
		})},
		Contender{"put", calling(overLoopback, func(ctx context.Context, chance *rand.Rand) error {
			n, err := putEntry.Call(ctx, node, "large", item{chance.IntN(entries), filler})
			if err == nil && n != entries {
				err = fmt.Errorf("the table has %d entries, want %d", n, entries)
			}
			return err
		})})
	report(t, result, err)
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", node.process.PID()))
	if err != nil {
		t.Fatalf("cannot read the peak of resident memory: %v", err)
	}
	peakKiB, err := figureAfter(status, "VmHWM:")
	if err != nil {
		t.Fatal(err)
	}
	const load = "10,000,000 entries of 100 bytes"
	var figures table
	figures.set(load, "", "random gets", perSecond(result.Rate(0).Median))
	figures.set(load, "", "random puts", perSecond(result.Rate(1).Median))
	figures.set(load, "", "peak resident memory", short(peakKiB/1024)+" MiB")
	figures.publish(t)
}

// TestCompareColdScan measures the p99 latency of writes to a shard while one of its grains scans
// a table that is not in memory. The baseline is the same writes without the scan.
func TestCompareColdScan(t *testing.T) {
	comparison(t)
	entries := shrunk(t, 2_000_000)
	var figures table
	t.Run("default", func(t *testing.T) {
		data := t.TempDir()
		node := startShelves(t, data)
		fillWith(t, node, fillTable, scanned, entries)
		compareColdScan(t, &figures, "default settings", node, entries, func() { node.restart(t, data) })
	})
	t.Run("small", func(t *testing.T) {
		compareColdScan(t, &figures, "256 MiB", startSmallNode(t, scanned, entries), entries, func() {})
	})
	figures.publish(t)
}

// This is the key of the grain that TestCompareColdScan scans. The key's tag selects the shard.
const scanned = "{shard}large"

// compareColdScan adds a row to the given table. It calls the given function before each round.
func compareColdScan(t *testing.T, figures *table, row string, node *shelfNode, entries int, cool func()) {
	t.Helper()
	rounds, d := comparison(t)
	const perScan, warmUp = 10_000, 200 * time.Millisecond
	neighbors := Keys("{shard}", 100)
	write := func(ctx context.Context, chance *rand.Rand) error {
		_, err := appendEntry.Call(ctx, node, neighbors[chance.IntN(len(neighbors))], filler)
		return err
	}
	from := 0
	scan := calling(1, func(ctx context.Context, _ *rand.Rand) error {
		n, err := scanEntries.Call(ctx, node, scanned, span{from, perScan})
		from = (from + n) % entries
		return err
	})
	round := func(scans bool) func(context.Context, time.Duration) (float64, error) {
		return func(ctx context.Context, d time.Duration) (float64, error) {
			cool()
			_, failed := p99(ctx, warmUp, write)
			var scanning sync.WaitGroup
			if scans && failed == nil {
				scanning.Go(func() { _, failed = scan(ctx, d) })
			}
			latency, err := p99(ctx, d, write)
			scanning.Wait()
			return latency, errors.Join(err, failed)
		}
	}
	result, err := Compare(t.Context(), rounds, d, Contender{"during a scan", round(true)}, Contender{"without a scan", round(false)})
	if err != nil {
		t.Fatal(err)
	}
	for i, name := range result.Names {
		figures.set(row, "", "p99 "+name, short(result.Rate(i).Median)+" ms")
	}
	ratio := result.Ratio(0, 1)
	figures.set(row, "", "latency ratio", fmt.Sprintf("**%s** (%s to %s)", short(ratio.Median), short(ratio.Min), short(ratio.Max)))
}

// p99 runs a closed loop for d, and returns the 99th percentile of the calls' latencies in
// milliseconds.
func p99(ctx context.Context, d time.Duration, call func(context.Context, *rand.Rand) error) (float64, error) {
	latencies := make([][]time.Duration, overLoopback)
	_, err := loop(overLoopback, d, func(chance *rand.Rand, caller int) func() (int, error) {
		return func() (int, error) {
			start := time.Now()
			err := call(ctx, chance)
			latencies[caller] = append(latencies[caller], time.Since(start))
			return 1, err
		}
	})
	all := slices.Concat(latencies...)
	if len(all) == 0 {
		return 0, errors.Join(err, errors.New("no call was made"))
	}
	slices.Sort(all)
	return all[len(all)*99/100].Seconds() * 1000, err
}
