//go:build system

package postgres_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/quern-io/quern/internal/test/rig/testservice"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/postgres"
	"github.com/quern-io/quern/storage/storagetest"
)

// TestLookupsAreBatched starts reads while two round trips are in flight, and checks that those
// reads are batched into shared round trips. Each caller must get its own results, and a caller
// that gives up must not delay the other callers.
func TestLookupsAreBatched(t *testing.T) {
	t.Parallel()
	server := commonServer(t)
	var mu sync.Mutex
	var sizes []int
	begun, goOn := make(chan struct{}, 200), make(chan struct{})
	s := open(t, postgres.WithReading(postgres.Options{URL: server.URL(schema())}, func(callers int) {
		mu.Lock()
		sizes = append(sizes, callers)
		mu.Unlock()
		begun <- struct{}{}
		<-goOn
	}))
	defer s.Close(t.Context())
	for shard := range uint32(storagetest.Shards) {
		fill(t, s, shard, "", "a", "b")
	}
	var all sync.WaitGroup
	for range 2 { // occupy both reader goroutines
		all.Go(func() { wants(t, s, 0, "a", "") })
		<-begun
	}
	const callers = 200
	for i := range callers {
		shard := uint32(i % storagetest.Shards)
		if i%2 == 0 {
			all.Go(func() { wants(t, s, shard, "b", "a", "none", "") })
		} else {
			all.Go(func() { scans(t, s, shard, "", "a", "b") })
		}
	}
	awaitWaiting(t, s, callers)
	left := errors.New("left")
	ctx, leave := context.WithCancelCause(t.Context())
	all.Go(func() {
		awaitWaiting(t, s, callers+1)
		leave(left)
	})
	if err := s.Read(ctx, 1, [][]byte{[]byte("a")}, func(int, []byte) { t.Error("who has left is called") }); !errors.Is(err, left) {
		t.Errorf("who leaves is told %v, want %v", err, left)
	}
	close(goOn)
	all.Wait()
	if trips := len(sizes) - 2; trips > 8 {
		t.Errorf("%d callers took %d round trips of so many callers: %v", callers, trips, sizes)
	}
}

// TestUnreadableRecord checks that an unreadable record causes an error only for the caller that
// asked for that record, even in a shared round trip.
func TestUnreadableRecord(t *testing.T) {
	t.Parallel()
	server := testservice.Postgres(t)
	where := schema()
	name := where[len("schema="):]
	begun, goOn := make(chan struct{}, 200), make(chan struct{})
	s := open(t, postgres.WithReading(postgres.Hasty(postgres.Options{URL: server.URL(where)}), func(int) {
		begun <- struct{}{}
		<-goOn
	}))
	defer s.Close(t.Context())
	fill(t, s, 0, "bad", "good")
	fill(t, s, 1, "good")
	admin(t, server,
		`ALTER TABLE `+name+`.states RENAME TO records`,
		`CREATE FUNCTION `+name+`.readable(key bytea, value bytea) RETURNS bytea LANGUAGE plpgsql AS
		$$ BEGIN IF key = 'bad' THEN RAISE data_corrupted; END IF; RETURN value; END $$`,
		`CREATE VIEW `+name+`.states AS SELECT shard, key, `+name+`.readable(key, value) AS value FROM `+name+`.records`,
		`DELETE FROM `+name+`.shards WHERE shard = 2`)
	var all sync.WaitGroup
	for range 2 { // occupy both reader goroutines
		all.Go(func() { wants(t, s, 1, "good") })
		<-begun
	}
	fails := func(shard uint32, want error, key string) {
		if err := s.Read(t.Context(), shard, [][]byte{[]byte(key)}, func(int, []byte) {}); !errors.Is(err, want) {
			t.Errorf("reading %s of shard %d: %v, want %v", key, shard, err, want)
		}
	}
	const rounds = 5
	for range rounds {
		all.Go(func() { wants(t, s, 0, "good") })
		all.Go(func() { wants(t, s, 1, "good") })
		all.Go(func() { fails(0, postgres.ErrUnavailable, "bad") })
		all.Go(func() { fails(2, postgres.ErrShard, "good") }) // the row of shard 2 has been deleted
	}
	awaitWaiting(t, s, 4*rounds)
	close(goOn)
	all.Wait()
}

// TestSlowReads checks that a slow read blocks neither the reads that share its round trip nor
// later reads, and that only the slow read's own connection is lost.
func TestSlowReads(t *testing.T) {
	t.Parallel()
	server := testservice.Postgres(t)
	where := schema()
	name := where[len("schema="):]
	begun, goOn := make(chan struct{}, 200), make(chan struct{})
	s := open(t, postgres.WithReading(postgres.Options{URL: server.URL(where)}, func(int) {
		begun <- struct{}{}
		<-goOn
	}))
	defer s.Close(t.Context())
	fill(t, s, 0, "slow", "good")
	admin(t, server,
		`ALTER TABLE `+name+`.states RENAME TO records`,
		`CREATE FUNCTION `+name+`.readable(key bytea, value bytea) RETURNS bytea LANGUAGE plpgsql AS
		$$ BEGIN IF key = 'slow' THEN PERFORM pg_sleep(60); END IF; RETURN value; END $$`,
		`CREATE VIEW `+name+`.states AS SELECT shard, key, `+name+`.readable(key, value) AS value FROM `+name+`.records`)
	ctx, leave := context.WithCancel(t.Context())
	var slow, good sync.WaitGroup
	for range 2 { // occupy both reader goroutines
		good.Go(func() { wants(t, s, 0, "good") })
		<-begun
	}
	const rounds = 4
	for range rounds {
		good.Go(func() { wants(t, s, 0, "good") })
		slow.Go(func() {
			err := s.Read(ctx, 0, [][]byte{[]byte("slow")}, func(int, []byte) { t.Error("a slow read was answered") })
			if !errors.Is(err, context.Canceled) {
				t.Errorf("a slow read ends with %v", err)
			}
		})
	}
	awaitWaiting(t, s, 2*rounds)
	close(goOn)
	good.Wait()
	wants(t, s, 0, "good")
	leave()
	slow.Wait()
}

// awaitWaiting blocks until the given number of callers are waiting.
func awaitWaiting(t *testing.T, s *postgres.Store, callers int) {
	t.Helper()
	look := time.NewTicker(time.Millisecond)
	defer look.Stop()
	for postgres.Waiting(s) < callers {
		select {
		case <-look.C:
		case <-t.Context().Done():
			t.Fatal(t.Context().Err())
		}
	}
}

// fill writes the given keys. Each value names its shard and its key.
func fill(t *testing.T, s *postgres.Store, shard uint32, keys ...string) {
	t.Helper()
	raised, err := s.Raise(t.Context(), []storage.Raise{{Shard: shard, Epoch: 1}})
	if err != nil || !raised[0].OK {
		t.Fatalf("raised %+v, %v", raised, err)
	}
	batch := storage.Batch{Shard: shard, Epoch: 1}
	for _, key := range keys {
		batch.Records = append(batch.Records, storage.Record{Key: []byte(key), Value: []byte(value(shard, key))})
	}
	if verdict := s.Commit(t.Context(), []storage.Batch{batch})[0]; verdict.Status != storage.Done {
		t.Fatal(verdict.Err)
	}
}

func value(shard uint32, key string) string { return fmt.Sprintf("%d/%s", shard, key) }

// This helper reads keys and checks their values. The key "none" must be missing.
func wants(t *testing.T, s *postgres.Store, shard uint32, keys ...string) {
	t.Helper()
	var asked [][]byte
	var want []string
	for _, key := range keys {
		asked, want = append(asked, []byte(key)), append(want, value(shard, key))
		if key == "none" {
			want[len(want)-1] = ""
		}
	}
	got := make([]string, len(keys))
	if err := s.Read(t.Context(), shard, asked, func(i int, value []byte) { got[i] = string(value) }); err != nil {
		t.Error(err)
	} else if !slices.Equal(got, want) {
		t.Errorf("read %q, want %q", got, want)
	}
}

// This helper checks that a shard contains exactly the given keys.
func scans(t *testing.T, s *postgres.Store, shard uint32, keys ...string) {
	t.Helper()
	var got, want []string
	for _, key := range keys {
		want = append(want, key, value(shard, key))
	}
	err := s.Scan(t.Context(), shard, nil, nil, func(key, value []byte) bool {
		got = append(got, string(key), string(value))
		return true
	})
	if err != nil {
		t.Error(err)
	} else if !slices.Equal(got, want) {
		t.Errorf("scanned %q, want %q", got, want)
	}
}
