//go:build long && linux

package peers

import (
	"bufio"
	"context"
	"errors"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/quern-io/quern/bench/peers/figures"
	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/testservice"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

func (t *trial) startRedis(fsync Fsync) (system, *RedisClient) {
	redis, err := StartRedis(t.Context(), fsync)
	if errors.Is(err, ErrNoRedis) {
		testservice.Lacking(t, "redis", err.Error())
	}
	must(t, err)
	t.Cleanup(redis.Close)
	t.uses("Redis", redis.Version)
	c, err := redis.Connect(t.Context(), callers)
	must(t, err)
	t.Cleanup(c.Close)
	name := "Redis"
	if fsync == NoFile {
		name += figures.NotDurable
	}
	return system{name, figures.CPUOf(redis.server.PID())}, c
}

// measureCounters increments the built-in counters, and those of Redis.
func measureCounters(t *trial) {
	keys := numbered("counter:", 1000)
	node := t.startNode()
	durable, toDurable := t.startRedis(Always)
	volatile, toVolatile := t.startRedis(NoFile)
	var made [3]atomic.Int64 // the increments of each system
	compare := func(name string, callers, batch int) {
		incr := func(to *RedisClient) figures.Step {
			return func(caller int, chance *rand.Rand) (int, error) {
				return batch, to.Incr(caller, batch, func() string { return keys[chance.IntN(len(keys))] })
			}
		}
		contenders := []figures.Contender{
			durable.doing(incr(toDurable)), volatile.doing(incr(toVolatile)), node.doing(adds(t.Context(), node.client, batch, keys)),
		}
		for i, c := range contenders {
			contenders[i].Step = func(caller int, chance *rand.Rand) (int, error) {
				made[i].Add(int64(batch))
				return c.Step(caller, chance)
			}
		}
		t.compare(figures.Load{Name: name, Callers: callers, WarmUp: 4 * len(keys)}, contenders...)
	}
	compare("increments, one caller", 1, 1)
	compare("increments", callers, 1)
	compare("increments, 128 at once", callers, 128)

	var sums [len(made)]int64
	for _, key := range keys {
		for i, c := range []*RedisClient{toDurable, toVolatile} {
			value, err := c.callers[0].do("INCRBY", key, "0")
			must(t, err)
			n, err := strconv.ParseInt(value, 10, 64)
			must(t, err)
			sums[i] += n
		}
		n, err := node.client.Counter(key).Get(t.Context())
		must(t, err)
		sums[2] += n
	}
	for i, s := range []system{durable, volatile, node.system} {
		if want := made[i].Load(); sums[i] != want {
			t.Fatalf("%s: the counters add up to %d, want %d", s.name, sums[i], want)
		}
	}
}

// adds returns a step that increments a batch of random counters.
func adds(ctx context.Context, to *client.Client, batch int, keys []string) figures.Step {
	if batch == 1 {
		return func(_ int, chance *rand.Rand) (int, error) {
			_, err := to.Counter(keys[chance.IntN(len(keys))]).Add(ctx, 1)
			return 1, err
		}
	}
	var batches [callers][]*handles.Operation
	for caller := range batches {
		for range batch {
			request := &quernv1.CounterServiceAddRequest{Delta: new(int64(1))}
			op := &handles.Operation{Method: invoke.CounterAdd, Request: request, Reply: new(quernv1.CounterServiceAddResponse)}
			batches[caller] = append(batches[caller], op)
		}
	}
	return func(caller int, chance *rand.Rand) (int, error) {
		for _, op := range batches[caller] {
			op.Key = keys[chance.IntN(len(keys))]
			op.Request.(*quernv1.CounterServiceAddRequest).Key = op.Key
		}
		to.InvokeAll(ctx, batches[caller])
		for _, op := range batches[caller] {
			if op.Err != nil {
				return 0, op.Err
			}
		}
		return batch, nil
	}
}

func TestReadRedis(t *testing.T) {
	t.Parallel()
	for in, want := range map[string]string{
		"+OK\r\n": "OK", ":1\r\n": "1", "$-1\r\n": "", "$0\r\n\r\n": "", "$4\r\na\r\nb\r\n": "a\r\nb",
		"-ERR no\r\n": "ERR no", "%1\r\n": "unexpected", "\r\n": "an empty", "$4\r\nab": "EOF", "$x\r\n": "invalid", "": "EOF",
	} {
		got, err := readRedis(bufio.NewReader(strings.NewReader(in)))
		if err != nil {
			if got = err.Error(); !strings.Contains(got, want) {
				t.Errorf("%q: %v, want %q", in, err, want)
			}
			continue
		}
		if got != want {
			t.Errorf("%q: got %q, want %q", in, got, want)
		}
	}
}
