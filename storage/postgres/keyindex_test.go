//go:build system

package postgres_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/quern-io/quern/internal/test/rig/pgproc"
	"github.com/quern-io/quern/internal/test/rig/testservice"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/postgres"
)

// indexedStore has the same records in two shards, in the schema q.
type indexedStore struct {
	*postgres.Store

	t *testing.T
}

func openIndexed(t *testing.T, o postgres.Options) indexedStore {
	t.Helper()
	s := indexedStore{open(t, o), t}
	t.Cleanup(func() { _ = s.Close(context.WithoutCancel(t.Context())) })
	for shard := range uint32(2) {
		b := storage.Batch{Shard: shard, Epoch: 1}
		for _, key := range []string{"ia", "j1", "s\x01Ab", "s\x07counterc", "s\x03mapc", "s\x04lockc", "s\x08$sessionc", "t"} {
			b.Records = append(b.Records, storage.Record{Key: []byte(key), Value: []byte("v")})
		}
		_, err := s.Raise(t.Context(), []storage.Raise{{Shard: shard, Epoch: 1}})
		if err := errors.Join(err, s.Commit(t.Context(), []storage.Batch{b})[0].Err); err != nil {
			t.Fatal(err)
		}
	}
	return s
}

// merges reports whether the store can merge the states of the kind A, and checks the result and the markers if it can.
func (s indexedStore) merges(build bool) bool {
	s.t.Helper()
	m := storage.Merge{Prefix: []byte("s\x01A"), Ranges: []storage.KeyRange{{From: []byte("s\x01A"), To: []byte("s\x01B")}}, Limit: 9, Values: true, Build: build}
	m.Gathers = []byte("j1")
	var got string
	err := s.Isolate(s.t.Context(), func(ctx context.Context) error {
		err := s.Merge(ctx, m, func(_ int, shard uint32, key, value []byte) bool {
			got += fmt.Sprintf("%s%d=%s ", key[3:], shard, value)
			return true
		})
		if err != nil {
			return err
		}
		return s.Gather(ctx, []byte("j1"), func(_ uint32, value []byte) { got += string(value) })
	})
	if errors.Is(err, errors.ErrUnsupported) && got == "" {
		return false
	}
	if want := "b0=v b1=v vv"; err != nil || got != want {
		s.t.Fatalf("the store found %q, %v; want %q", got, err, want)
	}
	return true
}

func (s indexedStore) awaitIndex() {
	s.t.Helper()
	s.merges(true)
	postgres.FinishKeyIndex(s.Store)
	if !s.merges(false) {
		s.t.Fatal("the store has not built its index")
	}
}

func queryText(t *testing.T, server *pgproc.Server, query string) (text string) {
	t.Helper()
	conn, err := pgx.Connect(t.Context(), server.URL())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close(t.Context())
	if err := conn.QueryRow(t.Context(), query).Scan(&text); err != nil {
		t.Fatal(err)
	}
	return text
}

func TestTheIndexByKeyIsBuiltWheneverItIsUnusable(t *testing.T) {
	t.Parallel()
	server := testservice.Postgres(t)
	s := openIndexed(t, postgres.Options{URL: server.URL("schema=q")})
	if s.merges(false) || queryText(t, server, `SELECT (to_regclass('q.states_by_key') IS NULL)::text`) != "true" {
		t.Fatal("the store has the index unasked")
	}
	s.awaitIndex()
	predicate := queryText(t, server, `SELECT pg_get_expr(indpred, indrelid) FROM pg_index WHERE indexrelid = 'q.states_by_key'::regclass`)
	if n := queryText(t, server, `SELECT count(*)::text FROM q.states WHERE `+predicate); n != "6" {
		t.Errorf("the index has %s records, want 6", n)
	}
	for _, statement := range []string{
		`DROP INDEX q.states_by_key`,
		`UPDATE pg_index SET indisvalid = false WHERE indexrelid = 'q.states_by_key'::regclass`,
		`CREATE TABLE q.hot (version bigint, PRIMARY KEY (shard, key, version)) INHERITS (q.states)`,
	} {
		admin(t, server, statement)
		if s.merges(false) {
			t.Errorf("the store relies on its index after %s", statement)
		}
		s.awaitIndex()
	}
}

// lines is a writer that passes on each line of a log, unless its channel is full.
type lines chan string

func (l lines) Write(p []byte) (int, error) {
	select {
	case l <- string(p):
	default:
	}
	return len(p), nil
}

func TestARoleThatMayNotCreateTheIndexWorksWithoutIt(t *testing.T) {
	t.Parallel()
	server := testservice.Postgres(t)
	if err := open(t, postgres.Options{URL: server.URL("schema=q")}).Close(t.Context()); err != nil {
		t.Fatal(err)
	}
	admin(t, server, `CREATE ROLE guest LOGIN`, `GRANT USAGE ON SCHEMA q TO guest`, `GRANT ALL ON ALL TABLES IN SCHEMA q TO guest`)
	logged := make(lines, 100)
	s := openIndexed(t, postgres.Options{URL: server.URL("schema=q", "user=guest"), Logger: slog.New(slog.NewTextHandler(logged, nil))})
	if s.merges(true) {
		t.Fatal("the store merges without an index")
	}
	for !strings.Contains(<-logged, "cannot create the index states_by_key") {
	}
	if s.merges(true) || !s.Usable() {
		t.Error("the store merges, or has become unusable")
	}
}

func TestAnotherFailureOfTheBuildDoesNotBlameTheRole(t *testing.T) {
	t.Parallel()
	server := testservice.Postgres(t)
	logged := make(lines, 100)
	s := openIndexed(t, postgres.Options{URL: server.URL("schema=q"), Logger: slog.New(slog.NewTextHandler(logged, nil))})
	admin(t, server, `CREATE TABLE q.states_by_key ()`)
	s.merges(true)
	line := <-logged
	for !strings.Contains(line, "cannot create the index states_by_key") {
		line = <-logged
	}
	if strings.Contains(line, "the role") {
		t.Errorf("the store has logged %s", line)
	}
	admin(t, server, `DROP TABLE q.states_by_key`)
	postgres.FinishKeyIndex(s.Store)
	s.awaitIndex()
}
