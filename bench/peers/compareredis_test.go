//go:build long

package peers

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/bench"
	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/internal/test/rig/nodeproc"
	"github.com/quern-io/quern/internal/test/rig/testservice"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

const (
	// otherEnv is the absolute path of another quern binary, which joins each row as both the node
	// and the load generator.
	otherEnv = "QUERN_BENCH_PEERS_OTHER"
	// profilesEnv is the absolute path of a directory for CPU profiles of the node and the load
	// generator. Each row takes them in a separate run after its rounds.
	profilesEnv = "QUERN_BENCH_PEERS_PROFILES"

	profileSeconds = 4
)

// TestCompareRedis measures adds to 1,000 counters over loopback, and reads of those counters.
func TestCompareRedis(t *testing.T) {
	const add = "counter-add"
	compareWithRedis(t, []redisRow{
		{name: "adds-1", load: "adds, 1 caller", workload: add, callers: 1, pipeline: 1},
		{name: "adds-64", load: "adds, 64 callers", workload: add, callers: 64, pipeline: 1},
		{name: "adds-50x16", load: "adds, 50 connections × 16", workload: add, callers: 50, connections: 50, pipeline: 16},
		{name: "adds-50x128", load: "adds, 50 connections × 128", workload: add, callers: 50, connections: 50, pipeline: 128},
		{name: "adds-100k", load: "adds to 100,000 counters, 50 connections × 128", workload: add, keys: 100_000, callers: 50, connections: 50, pipeline: 128},
		{name: "reads-50x128", load: "reads, 50 connections × 128", workload: "counter-get", callers: 50, connections: 50, pipeline: 128},
		{name: "durable-adds-1", load: "durable adds, 1 caller", workload: add, durable: true, callers: 1, pipeline: 1},
		{name: "durable-adds-64", load: "durable adds, 64 callers", workload: add, durable: true, callers: 64, pipeline: 1},
		{name: "durable-adds-50x128", load: "durable adds, 50 connections × 128", workload: add, durable: true, callers: 50, connections: 50, pipeline: 128},
		{name: "clients-50x16", load: "adds, 50 clients × 16", workload: add, callers: 50, clients: 50, pipeline: 16},
		{name: "clients-50x128", load: "adds, 50 clients × 128", workload: add, callers: 50, clients: 50, pipeline: 128},
		{name: "durable-clients-50x128", load: "durable adds, 50 clients × 128", workload: add, durable: true, callers: 50, clients: 50, pipeline: 128},
	})
}

// TestCompareMap measures puts of 100 bytes to 1,000 map entries over loopback, and reads of those
// entries. Quern numbers each put so that a retry is applied only once. It also gives each entry a
// version. Redis neither deduplicates retries nor keeps versions.
func TestCompareMap(t *testing.T) {
	const put = "map-put"
	compareWithRedis(t, []redisRow{
		{name: "puts-50x128", load: "puts, 50 connections × 128", workload: put, callers: 50, connections: 50, pipeline: 128},
		{name: "puts-1x128", load: "puts, 1 caller × 128", workload: put, callers: 1, pipeline: 128},
		{name: "gets-50x128", load: "reads, 50 connections × 128", workload: "map-get", callers: 50, connections: 50, pipeline: 128},
		{name: "durable-puts-50x128", load: "durable puts, 50 connections × 128", workload: put, durable: true, callers: 50, connections: 50, pipeline: 128},
	})
}

// TestCompareOneConnection measures pipelined loads on a client with one connection, which is the
// client's default.
func TestCompareOneConnection(t *testing.T) {
	compareWithRedis(t, []redisRow{
		{name: "adds-50x16", load: "adds, 50 callers × 16", workload: "counter-add", callers: 50, pipeline: 16},
		{name: "adds-50x128", load: "adds, 50 callers × 128", workload: "counter-add", callers: 50, pipeline: 128},
		{name: "bulk-adds", load: "bulk adds to 1,000 of 10,000 counters, 8 callers", workload: "counter-columns", keys: 10_000, callers: 8, pipeline: 1000},
		{name: "puts-50x128", load: "puts, 50 callers × 128", workload: "map-put", callers: 50, pipeline: 128},
		{name: "durable-puts-50x128", load: "durable puts, 50 callers × 128", workload: "map-put", durable: true, callers: 50, pipeline: 128},
		{name: "durable-puts-1x128", load: "durable puts, 1 caller × 128", workload: "map-put", durable: true, callers: 1, pipeline: 128},
	})
}

// redisRow is a load that "quern bench run" applies to Quern, and that redis-benchmark applies to
// Redis. redis-benchmark always has one connection for each caller.
type redisRow struct {
	name     string // the name of the subtest
	load     string // the description in the table
	workload string
	keys     int // the default is 1,000
	durable  bool
	// Each caller sends pipeline operations at once. Quern's callers share one client with one
	// connection, unless clients or connections is set.
	callers, pipeline, clients, connections int
}

// compareWithRedis measures each row on servers of its own.
func compareWithRedis(t *testing.T, rows []redisRow) {
	t.Helper()
	rounds, d := comparison(t)
	binary, err := nodeproc.Build(t.Context(), t.TempDir(), false)
	must(t, err)
	var figures table
	for _, row := range rows {
		t.Run(row.name, func(t *testing.T) {
			row.keys = cmp.Or(row.keys, 1000)
			load := row.start(t, binary)
			all := []*measured{load.contender("quern"), row.redis(t)}
			if other := os.Getenv(otherEnv); other != "" {
				all = append(all, row.start(t, other).contender(filepath.Base(other)))
			}
			figures.compareCosts(row.load, compareMeasured(t, rounds, d, all...), all[0], all[1])
			if dir := os.Getenv(profilesEnv); dir != "" {
				load.profile(t, filepath.Join(dir, row.name))
			}
		})
	}
	figures.publish(t)
}

// redis starts a Redis server, and returns the contender that applies the row's load to it.
func (row redisRow) redis(t *testing.T) *measured {
	t.Helper()
	fsync, setting := NoFile, "no append-only file"
	if row.durable {
		fsync, setting = Always, "appendfsync always"
	}
	redis, err := StartRedis(t.Context(), fsync)
	if errors.Is(err, ErrNoRedis) {
		testservice.Lacking(t, "redis", err.Error())
	}
	must(t, err)
	t.Cleanup(redis.Close)
	run := map[string]func(context.Context, time.Duration) (float64, error){
		"counter-add":     redis.For(row.callers, row.keys, row.pipeline),
		"counter-columns": redis.For(row.callers, row.keys, row.pipeline),
		"counter-get":     redis.GetFor(row.callers, row.keys, row.pipeline, len(strconv.Itoa(row.keys-1))),
		"map-put":         redis.SetFor(row.callers, row.keys, row.pipeline, bench.DefaultPayload),
		"map-get":         redis.GetFor(row.callers, row.keys, row.pipeline, bench.DefaultPayload),
	}[row.workload]
	return meter("Redis "+redis.Version+", "+setting, []*nodeproc.Process{redis.server}, run)
}

// quernLoad is a running node, and the command that generates load on it.
type quernLoad struct {
	addr, generator string
	args            []string
}

// start starts a node from a binary, which also generates the load.
func (row redisRow) start(t *testing.T, binary string) quernLoad {
	t.Helper()
	store := quern.StoreMemory
	if row.durable {
		store = quern.StoreEmbedded
	}
	addr := addrOf(t, serve(t, binary, t.TempDir(), "--store", store))
	// Each run starts new clients. Each client opens a session in every shard, which takes about 100
	// rounds of 16 operations. Many keys also take time to load.
	warmup := 200 * time.Millisecond
	if row.clients > 1 || row.keys > 10_000 {
		warmup = time.Second
	}
	return quernLoad{addr, binary, strings.Fields(fmt.Sprintf(
		"bench run --json --target %s --workload %s --keys %d --concurrency %d --pipeline %d --clients %d --connections %d --warmup %v",
		addr, row.workload, row.keys, row.callers, row.pipeline, cmp.Or(row.clients, 1), cmp.Or(row.connections, 1), warmup))}
}

// run generates load for d. It fails if any operation failed, or if a write was lost or doubled.
func (l quernLoad) run(ctx context.Context, d time.Duration, more ...string) (*bench.Result, error) {
	cmd := exec.CommandContext(ctx, l.generator, slices.Concat(l.args, []string{"--duration", d.String()}, more)...)
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	r := new(bench.Result)
	if err == nil {
		err = json.Unmarshal(out, r)
	}
	if err == nil && r.Errors+r.Unknown > 0 {
		err = fmt.Errorf("some operations failed: %v", r.ErrorsByReason)
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w\n%s%s", cmd, err, out, &stderr)
	}
	return r, nil
}

func (l quernLoad) contender(name string) *measured {
	m := new(measured)
	m.Contender = Contender{name, func(ctx context.Context, d time.Duration) (float64, error) {
		r, err := l.run(ctx, d)
		if err != nil {
			return 0, err
		}
		sides := r.Sides()
		m.runs = append(m.runs, cost{client: sides[0].PerOp, server: sides[1].PerOp, p50: r.LatencyUS.P50, p99: r.LatencyUS.P99})
		return r.OpsPerSec, nil
	}}
	return m
}

// profile runs the load once more, and writes CPU profiles of the node and the generator to files
// whose paths start with prefix.
func (l quernLoad) profile(t *testing.T, prefix string) {
	t.Helper()
	must(t, os.MkdirAll(filepath.Dir(prefix), 0o755))
	var load sync.WaitGroup
	defer load.Wait()
	load.Go(func() {
		if _, err := l.run(t.Context(), profileSeconds*time.Second, "--cpu-profile", prefix+"-client.pprof"); err != nil {
			t.Error(err)
		}
	})
	diagnosis, err := connect(t, l.addr, client.Options{Unary: true}).Diagnose(t.Context(), &quernv1.MaintenanceServiceDiagnoseRequest{ProfileSeconds: profileSeconds})
	must(t, err)
	for _, file := range diagnosis.GetFiles() {
		if file.GetName() == "cpu.pprof" {
			must(t, os.WriteFile(prefix+"-node.pprof", file.GetContent(), 0o600))
			return
		}
	}
	t.Error("the node sent no CPU profile")
}
