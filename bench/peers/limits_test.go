//go:build long && linux

package peers

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"strconv"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/bench/peers/figures"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/sys/machine"
	"github.com/quern-io/quern/internal/test/rig/freeport"
)

// A window allows Limit hits. It ends Millis after its first hit, or after its last one if it is Moving, or never if Millis is 0.
type window struct {
	Limit, Millis int64
	Moving        bool `json:",omitempty"`
}

// A limiter counts a hit for all keys or for none.
type limiter func(ctx context.Context, w window, keys []string) (admitted bool, _ error)

const overLimit = failure.Refusal("OVER_LIMIT")

var hitWindow = grains.Write[window, int64]("Window", "Hit")

func windowKind() *grains.Kind {
	type count struct{ Used int64 }
	return grains.New("Window", grains.OnWrite(hitWindow, func(c *count, t *grains.Turn, w window) (int64, error) {
		if c.Used >= w.Limit {
			return 0, overLimit.Refuse("").After(t.ExpiresAt().Sub(t.Now()))
		}
		if w.Millis != 0 && (c.Used == 0 || w.Moving) {
			t.ExpireAt(t.Now().Add(time.Duration(w.Millis) * time.Millisecond))
		}
		c.Used++
		return c.Used, nil
	}))
}

func quernLimiter(node *quern.Node) limiter {
	return func(ctx context.Context, w window, keys []string) (_ bool, err error) {
		if len(keys) == 1 {
			_, err = hitWindow.Call(ctx, node, keys[0], w)
		} else {
			txn := handles.NewTxn(node, keys[0])
			for _, key := range keys {
				hitWindow.In(txn, key, w)
			}
			err = txn.Commit(ctx)
		}
		if errors.Is(err, overLimit) {
			return false, nil
		}
		return err == nil, err
	}
}

// windowScript is windowKind for Redis. It returns -1 for a hit that it has counted, and otherwise the time to wait.
const windowScript = `
for _, key in ipairs(KEYS) do
	if tonumber(redis.call("get", key) or 0) >= tonumber(ARGV[1]) then return math.max(redis.call("pttl", key), 0) end
end
for _, key in ipairs(KEYS) do
	if (redis.call("incr", key) == 1 or ARGV[3] == "true") and ARGV[2] ~= "0" then redis.call("pexpire", key, ARGV[2]) end
end
return -1`

func redisLimiter(c *RedisClient) (limiter, error) {
	script, err := c.callers[0].do("SCRIPT", "LOAD", windowScript)
	pool := make(chan *redisCaller, len(c.callers))
	for _, conn := range c.callers {
		pool <- conn
	}
	return func(_ context.Context, w window, keys []string) (bool, error) {
		conn := <-pool
		defer func() { pool <- conn }()
		args := append([]string{"EVALSHA", script, strconv.Itoa(len(keys))}, keys...)
		answer, err := conn.do(append(args, strconv.FormatInt(w.Limit, 10), strconv.FormatInt(w.Millis, 10), strconv.FormatBool(w.Moving))...)
		return answer == "-1", err
	}, err
}

// runLimiter serves a limiter over gRPC. It keeps its counts in the Redis with the given port, or else embeds a node
// with the given directory. A request has the fields of a window and then the keys, separated by spaces.
func runLimiter(addr, redisPort, data string) error {
	machine.TuneGC()
	check, err := openLimiter(context.Background(), redisPort, data)
	if err != nil {
		return err
	}
	listener, err := net.Listen("tcp", addr)
	if err != nil {
		return err
	}
	method := unary("Check", func(ctx context.Context, in *wrapperspb.StringValue) (any, error) {
		fields := strings.Fields(in.GetValue())
		limit, _ := strconv.ParseInt(fields[0], 10, 64)
		millis, _ := strconv.ParseInt(fields[1], 10, 64)
		admitted, err := check(ctx, window{limit, millis, fields[2] == "true"}, fields[3:])
		return wrapperspb.Bool(admitted), err
	})
	server := grpc.NewServer(grpc.NumStreamWorkers(callers))
	server.RegisterService(&grpc.ServiceDesc{ServiceName: "Limiter", Methods: []grpc.MethodDesc{method}}, nil)
	return server.Serve(listener)
}

func openLimiter(ctx context.Context, redisPort, data string) (limiter, error) {
	if redisPort == "" {
		node, err := quern.Open(ctx, quern.Config{DataDir: data, Kinds: []*grains.Kind{windowKind()}})
		return quernLimiter(node), err
	}
	c, err := (&Redis{port: redisPort}).Connect(ctx, callers)
	if err != nil {
		return nil, err
	}
	return redisLimiter(c)
}

// A limiterService is a process that runs runLimiter, together with its Redis.
type limiterService struct {
	system

	check limiter
}

func (t *trial) startLimiter(behind system, redisPort string) limiterService {
	addr := freeport.Addr(t)
	server, conn := t.start(t.self(limiterRole, addr, redisPort, t.TempDir()), ""), t.dial(addr)
	check := func(ctx context.Context, w window, keys []string) (bool, error) {
		in, out := fmt.Sprint(w.Limit, w.Millis, w.Moving)+" "+strings.Join(keys, " "), new(wrapperspb.BoolValue)
		err := conn.Invoke(ctx, "/Limiter/Check", wrapperspb.String(in), out)
		return out.GetValue(), err
	}
	t.await(server, func(ctx context.Context) error {
		_, err := check(ctx, window{}, []string{"first"})
		return err
	})
	return limiterService{behind.with(figures.CPUOf(server.PID())), check}
}

// measureLimits checks fixed windows through one gRPC service, which keeps them in Redis or in an embedded node.
func measureLimits(t *trial) {
	var services []limiterService
	for _, fsync := range []Fsync{Always, NoFile} {
		redis, c := t.startRedis(fsync)
		_, port, _ := net.SplitHostPort(c.callers[0].conn.RemoteAddr().String())
		services = append(services, t.startLimiter(redis, port))
	}
	services = append(services, t.startLimiter(system{figures.OneNode, func() time.Duration { return 0 }}, ""))

	const known, plenty = 1000, 1 << 40
	hour := time.Hour.Milliseconds()
	among := func(prefixes ...string) func(*rand.Rand) []string {
		return func(chance *rand.Rand) (keys []string) {
			for _, prefix := range prefixes {
				keys = append(keys, prefix+strconv.Itoa(chance.IntN(known)))
			}
			return keys
		}
	}
	fresh := func(chance *rand.Rand) []string { return []string{"new:" + strconv.FormatUint(chance.Uint64(), 36)} }
	for _, s := range services {
		t.inParallel(callers, known, func(i int) error {
			_, err := s.check(t.Context(), window{Limit: 1, Millis: hour}, []string{"full:" + strconv.Itoa(i)})
			return err
		})
	}
	for _, load := range []struct {
		name string
		window
		keys func(*rand.Rand) []string
	}{
		{"one limit", window{Limit: plenty, Millis: hour}, among("one:")},
		{"a refusal", window{Limit: 1, Millis: hour}, among("full:")},
		{"three limits together", window{Limit: plenty, Millis: hour}, among("a:", "b:", "c:")},
		{"a check that moves the expiry", window{Limit: plenty, Millis: hour, Moving: true}, among("moving:")},
		{"a new key until it has expired", window{Limit: plenty, Millis: t.meter.Turn.Milliseconds()}, fresh},
		{"a new key that stays", window{Limit: plenty}, fresh},
	} {
		var contenders []figures.Contender
		for _, s := range services {
			contenders = append(contenders, s.doing(func(_ int, chance *rand.Rand) (int, error) {
				admitted, err := s.check(t.Context(), load.window, load.keys(chance))
				if err == nil && admitted != (load.Limit == plenty) {
					err = fmt.Errorf("a check has got the answer %v", admitted)
				}
				return 1, err
			}))
		}
		var linger time.Duration
		if load.Millis != 0 && load.Millis != hour { // the deletions count too
			linger = 3 * t.meter.Turn
		}
		t.compare(figures.Load{Name: load.name, WarmUp: 8 * known, Linger: linger}, contenders...)
	}
}
