//go:build long

package peers

import (
	"bytes"
	"context"
	"encoding/csv"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/quern-io/quern/internal/test/rig/freeport"
	"github.com/quern-io/quern/internal/test/rig/nodeproc"
)

// ErrNoRedis means that Redis was not found on PATH or in .tools.
var ErrNoRedis = errors.New("peers: no redis-server and redis-benchmark on PATH or in .tools/redis; `make redis` fetches them")

// Fsync is Redis's policy for its append-only file.
type Fsync string

const (
	// NoFile disables persistence.
	NoFile Fsync = ""
	// Always syncs before each reply, which matches the guarantee of Quern's embedded store.
	Always Fsync = "always"
)

// Redis is a private Redis server on loopback. The caller must call Close.
type Redis struct {
	Version string
	tools   redisTools
	port    string
	folder  string
	server  *nodeproc.Process
}

type redisTools struct {
	server, benchmark string
	env               []string
}

// StartRedis starts a private server on a free port, with its files in a temporary directory.
// StartRedis returns ErrNoRedis if Redis is not installed.
func StartRedis(ctx context.Context, fsync Fsync) (*Redis, error) {
	tools, err := findRedis()
	if err != nil {
		return nil, err
	}
	version, err := tools.command(ctx, tools.server, "--version").Output()
	if err != nil {
		return nil, fmt.Errorf("peers: redis-server --version: %w", err)
	}
	r := &Redis{tools: tools}
	for field := range strings.FieldsSeq(string(version)) {
		if v, ok := strings.CutPrefix(field, "v="); ok {
			r.Version = v
		}
	}
	if r.folder, err = os.MkdirTemp("", "quern-redis"); err != nil {
		return nil, err
	}
	if err := r.start(ctx, fsync); err != nil {
		r.Close()
		return nil, err
	}
	return r, nil
}

func (r *Redis) start(ctx context.Context, fsync Fsync) error {
	var err error
	ports, err := freeport.Ports(1)
	if err != nil {
		return err
	}
	r.port = ports[0]
	args := []string{
		"--port", r.port, "--bind", "127.0.0.1", "--dir", r.folder,
		"--save", "", "--daemonize", "no",
	}
	if fsync != NoFile {
		args = append(args, "--appendonly", "yes", "--appendfsync", string(fsync))
	}
	r.server, err = nodeproc.Run(r.tools.command(context.WithoutCancel(ctx), r.tools.server, args...), "")
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, 20*time.Second)
	defer cancel()
	return r.server.Until(ctx, func() bool { return r.ping(ctx) == nil })
}

func (r *Redis) ping(ctx context.Context) error {
	var d net.Dialer
	conn, err := d.DialContext(ctx, "tcp", net.JoinHostPort("127.0.0.1", r.port))
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }()
	if err := conn.SetDeadline(time.Now().Add(time.Second)); err != nil {
		return err
	}
	if _, err := conn.Write([]byte("PING\r\n")); err != nil {
		return err
	}
	answer := make([]byte, 7)
	if _, err := conn.Read(answer); err != nil {
		return err
	}
	if !bytes.HasPrefix(answer, []byte("+PONG")) {
		return fmt.Errorf("peers: redis-server answered %q", answer)
	}
	return nil
}

// Incr runs redis-benchmark with n INCR requests on random keys, and returns the requests per
// second. The argument pipeline is the number of requests in flight on each connection, so 1
// disables pipelining.
func (r *Redis) Incr(ctx context.Context, n, connections, keys, pipeline int) (float64, error) {
	return r.benchmark(ctx, n, connections, keys, pipeline, "-t", "incr")
}

// Set is like Incr, but sends SET requests with values of the given size in bytes.
func (r *Redis) Set(ctx context.Context, n, connections, keys, pipeline, size int) (float64, error) {
	return r.benchmark(ctx, n, connections, keys, pipeline, "-t", "set", "-d", strconv.Itoa(size))
}

func (r *Redis) benchmark(ctx context.Context, n, connections, keys, pipeline int, more ...string) (float64, error) {
	// Round n up to whole pipelines. redis-benchmark sends only whole pipelines, and can report a
	// failure if its timer fires after redis-benchmark has sent more than n requests.
	n += (pipeline - n%pipeline) % pipeline
	args := append([]string{
		"-p", r.port, "--csv",
		"-n", strconv.Itoa(n), "-c", strconv.Itoa(connections), "-r", strconv.Itoa(keys), "-P", strconv.Itoa(pipeline),
	}, more...)
	cmd := r.tools.command(ctx, r.tools.benchmark, args...)
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return 0, fmt.Errorf("peers: redis-benchmark: %w: %s", err, stderr.String())
	}
	return parseRedisRate(string(out))
}

// For returns a function that runs Incr for about a given duration, for use as
// Contender.Run.
func (r *Redis) For(connections, keys, pipeline int) func(context.Context, time.Duration) (float64, error) {
	return sized(connections*pipeline, func(ctx context.Context, n int) (float64, error) {
		return r.Incr(ctx, n, connections, keys, pipeline)
	})
}

// SetFor is like For, but runs Set.
func (r *Redis) SetFor(connections, keys, pipeline, size int) func(context.Context, time.Duration) (float64, error) {
	return sized(connections*pipeline, func(ctx context.Context, n int) (float64, error) {
		return r.Set(ctx, n, connections, keys, pipeline, size)
	})
}

// GetFor is like For, but sends GET. Before its first run, it gives the keys values of the given
// size in bytes. It draws those keys at random, so about one in 20,000 stays missing.
func (r *Redis) GetFor(connections, keys, pipeline, size int) func(context.Context, time.Duration) (float64, error) {
	filled := false
	return sized(connections*pipeline, func(ctx context.Context, n int) (float64, error) {
		if !filled {
			if _, err := r.Set(ctx, 10*keys, 1, keys, 100, size); err != nil {
				return 0, err
			}
			filled = true
		}
		return r.benchmark(ctx, n, connections, keys, pipeline, "-t", "get")
	})
}

// HashIncrFor is like For, but sends HINCRBY for one field of a random hash, without pipelining.
func (r *Redis) HashIncrFor(connections, keys int) func(context.Context, time.Duration) (float64, error) {
	return sized(connections, func(ctx context.Context, n int) (float64, error) {
		return r.benchmark(ctx, n, connections, keys, 1, "HINCRBY", "basket:__rand_int__", "sku-1", "1")
	})
}

// StreamAddFor is like For, but sends XADD with one value to a random stream, without pipelining.
func (r *Redis) StreamAddFor(connections, keys int, value string) func(context.Context, time.Duration) (float64, error) {
	return sized(connections, func(ctx context.Context, n int) (float64, error) {
		return r.benchmark(ctx, n, connections, keys, 1, "XADD", "feed:__rand_int__", "*", "v", value)
	})
}

// scoreIncr is the command that adds a point to a random member of one sorted set.
var scoreIncr = []string{"ZINCRBY", "board", "1", "player:__rand_int__"}

// ScoreIncrFor is like For, but sends ZINCRBY for a random member of one sorted set, without
// pipelining.
func (r *Redis) ScoreIncrFor(connections, members int) func(context.Context, time.Duration) (float64, error) {
	return sized(connections, func(ctx context.Context, n int) (float64, error) {
		return r.benchmark(ctx, n, connections, members, 1, scoreIncr...)
	})
}

// FillScores fills the sorted set of ScoreIncrFor. It draws members at random, so about one in
// 20,000 stays missing.
func (r *Redis) FillScores(ctx context.Context, members int) error {
	_, err := r.benchmark(ctx, 10*members, 8, members, 250, scoreIncr...)
	return err
}

// sized takes a function that runs n operations, and returns a function that runs for about a
// given duration. The returned function estimates n from the previous run's rate. The argument
// named "least" is the minimum for n. A run that takes less than half of the duration is repeated
// with a better estimate, because the start of a short run would lower its rate.
func sized(least int, run func(ctx context.Context, n int) (float64, error)) func(context.Context, time.Duration) (float64, error) {
	rate := 20_000.0
	return func(ctx context.Context, d time.Duration) (float64, error) {
		for {
			n := max(least, int(rate*d.Seconds()))
			got, err := run(ctx, n)
			if err != nil {
				return 0, err
			}
			if rate = got; float64(n)/got >= d.Seconds()/2 {
				return got, nil
			}
		}
	}
}

// Close kills the server and removes its files.
func (r *Redis) Close() {
	if r.server != nil {
		r.server.Kill() // the server's data is not needed
	}
	_ = os.RemoveAll(r.folder) // a leftover temporary directory is harmless
}

// parseRedisRate reads the requests per second from redis-benchmark's CSV output, which has a
// header with the column "rps" and one line per test.
func parseRedisRate(out string) (float64, error) {
	rows, err := csv.NewReader(strings.NewReader(out)).ReadAll()
	if err != nil {
		return 0, fmt.Errorf("peers: redis-benchmark's output: %w", err)
	}
	if len(rows) != 2 {
		return 0, fmt.Errorf("peers: redis-benchmark printed %d lines: %q", len(rows), out)
	}
	column := slices.Index(rows[0], "rps")
	if column < 0 {
		return 0, fmt.Errorf("peers: redis-benchmark printed no rps: %q", out)
	}
	rate, err := strconv.ParseFloat(rows[1][column], 64)
	if err != nil {
		return 0, fmt.Errorf("peers: redis-benchmark's rate: %w", err)
	}
	if !(rate > 0) {
		return 0, fmt.Errorf("peers: redis-benchmark's rate is %v", rate)
	}
	return rate, nil
}

func findRedis() (redisTools, error) {
	server, err1 := nodeproc.Find("redis-server", "redis")
	benchmark, err2 := nodeproc.Find("redis-benchmark", "redis")
	if err1 != nil || err2 != nil {
		return redisTools{}, ErrNoRedis
	}
	tools, base := redisTools{server: server, benchmark: benchmark}, filepath.Join(nodeproc.Tools(), "redis")
	if !strings.HasPrefix(server, base) {
		return tools, nil // an installed Redis uses the system's libraries
	}
	var libraries []string
	for _, pattern := range []string{"usr/lib/*-linux-gnu", "lib/*-linux-gnu"} {
		found, err := filepath.Glob(filepath.Join(base, pattern))
		if err != nil {
			return redisTools{}, err
		}
		libraries = append(libraries, found...)
	}
	tools.env = append(os.Environ(), "LD_LIBRARY_PATH="+strings.Join(libraries, ":"))
	return tools, nil
}

func (t redisTools) command(ctx context.Context, program string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Env = t.env
	return cmd
}
