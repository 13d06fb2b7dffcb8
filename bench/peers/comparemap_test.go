package peers

import (
	"bytes"
	"context"
	"errors"
	"path/filepath"
	"testing"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/nodeproc"
	"github.com/quern-io/quern/internal/test/rig/testservice"
)

// TestCompareMap measures puts of 100 bytes to 1,000 map entries over loopback, and compares the
// puts with SET in redis-benchmark. Quern numbers each put so that a retry is applied only once.
// It also gives each entry a version. Redis neither deduplicates retries nor keeps versions.
func TestCompareMap(t *testing.T) {
	rounds, d := comparison(t)
	var figures table
	scratch := t.TempDir()
	binary, err := nodeproc.Build(t.Context(), scratch, false)
	if err != nil {
		t.Fatal(err)
	}
	for _, store := range []string{quern.StoreMemory, quern.StoreEmbedded} {
		t.Run(store, func(t *testing.T) {
			to := startQuern(t, binary, filepath.Join(scratch, store), store)
			for _, c := range []mapCase{
				{"50 connections, pipelined 128", 50, 50, 50},
				{"50 callers, one connection, pipelined 128", 50, 1, 50},
				{"one caller, one connection, pipelined 128", 1, 1, 1},
			} {
				t.Run(c.name, func(t *testing.T) {
					figures.compare(c.name, ratioColumn, c.compare(t, to, store, rounds, d), 0, 1)
				})
			}
		})
	}
	figures.publish(t)
}

// mapCase is a load of puts. The case sets the numbers of callers and connections for Quern's
// client, and the number of connections for redis-benchmark.
type mapCase struct {
	name                        string
	callers, connections, redis int
}

func (c mapCase) compare(t *testing.T, addr, store string, rounds int, d time.Duration) Result {
	t.Helper()
	const pipeline, size = 128, 100
	fsync, setting := NoFile, "no append-only file"
	if store == quern.StoreEmbedded {
		fsync, setting = Always, "appendfsync always"
	}
	redis, err := StartRedis(t.Context(), fsync)
	if errors.Is(err, ErrNoRedis) {
		testservice.Lacking(t, "redis", err.Error())
	}
	if err != nil {
		t.Fatal(err)
	}
	defer redis.Close()
	to := []handles.Batcher{connect(t, addr, client.Options{Connections: c.connections})}
	keys, value := Keys("entry:", 1000), bytes.Repeat([]byte("x"), size)
	result, err := Compare(t.Context(), rounds, d,
		Contender{"quern, " + store + " store", func(_ context.Context, d time.Duration) (float64, error) {
			return LoadPuts(to, c.callers, pipeline, keys, value, d)
		}},
		Contender{"Redis " + redis.Version + ", " + setting, redis.SetFor(c.redis, len(keys), pipeline, size)})
	report(t, result, err)
	return result
}

// TestPuts runs LoadPuts briefly, and checks that every key has the value.
func TestPuts(t *testing.T) {
	t.Parallel()
	node, keys, value := openNode(t, 0), Keys("entry:", 3), []byte("value")
	loads(t, func(round time.Duration) (float64, error) {
		if _, err := LoadPuts([]handles.Batcher{node}, 2, 8, keys, value, round); err != nil {
			return 0, err
		}
		for _, key := range keys {
			got, err := node.Map(key).Get(t.Context())
			if err != nil || got.Value == nil { // the load ended before reaching this key
				return 0, err
			}
			if !bytes.Equal(got.Value, value) {
				t.Errorf("%s: got %q", key, got.Value)
			}
		}
		return 1, nil
	})
}

// This helper runs a load briefly. If the machine is so busy that no operation completes in that
// time, the helper retries with longer durations.
func loads(t *testing.T, load func(round time.Duration) (rate float64, err error)) {
	t.Helper()
	for round := 20 * time.Millisecond; ; round *= 2 {
		if rate, err := load(round); err != nil {
			t.Fatal(err)
		} else if rate > 0 {
			return
		}
	}
}
