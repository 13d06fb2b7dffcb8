//go:build system

package postgres_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/quern-io/quern/internal/test/rig/pgproc"
	"github.com/quern-io/quern/internal/test/rig/testservice"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/postgres"
	"github.com/quern-io/quern/storage/storagetest"
)

// indexedStore has the same records in two shards, in the schema q. Only the test makes it review its server.
type indexedStore struct {
	*postgres.Store

	t      *testing.T
	logged lines
}

func openIndexed(t *testing.T, o postgres.Options) indexedStore {
	t.Helper()
	logged := make(lines, 100)
	o.Logger = slog.New(slog.NewTextHandler(logged, nil))
	s := indexedStore{open(t, postgres.Unwatched(o)), t, logged}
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
func (s indexedStore) merges() bool {
	s.t.Helper()
	m := storage.Merge{Prefix: []byte("s\x01A"), Ranges: []storage.KeyRange{{From: []byte("s\x01A"), To: []byte("s\x01B")}}, Limit: 9, Values: true}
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

// review reviews the server, and checks whether the store merges afterwards. It returns the new lines of the log.
func (s indexedStore) review(merges bool) (log string) {
	s.t.Helper()
	must(s.t, postgres.ReviewKeyIndex(s.t.Context(), s.Store))
	for len(s.logged) > 0 {
		log += <-s.logged
	}
	if s.merges() != merges {
		s.t.Fatalf("the store merges: %t, and has logged:\n%s", !merges, log)
	}
	return log
}

func wantLogged(t *testing.T, log, text string, times int) {
	t.Helper()
	if n := strings.Count(log, text); n != times {
		t.Errorf("the log has %q %d times, want %d:\n%s", text, n, times, log)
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
	if !s.merges() {
		t.Fatal("a new schema lacks the index")
	}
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
		if s.merges() {
			t.Errorf("the store relies on its index after %s", statement)
		}
		log := s.review(true)
		wantLogged(t, log, "creating the global index", 1)
		wantLogged(t, log, "created the global index", 1)
	}
}

func TestARunningStoreBuildsAMissingIndex(t *testing.T) {
	t.Parallel()
	server := testservice.Postgres(t)
	logged := make(lines, 100)
	o := postgres.Options{URL: server.URL("schema=q"), Shards: storagetest.Shards, Logger: slog.New(slog.NewTextHandler(logged, nil))}
	for _, opener := range []func() (storage.Store, error){
		func() (storage.Store, error) { return postgres.Open(t.Context(), o) },
		func() (storage.Store, error) { return postgres.OpenSpread(t.Context(), o) },
	} {
		s, err := opener()
		must(t, err)
		admin(t, server, `DROP INDEX q.states_by_key`)
		for !strings.Contains(<-logged, "created the global index") {
		}
		must(t, s.Close(t.Context()))
	}
}

func TestNoBuildOfTheIndexIfItIsOffOrCouldBreakReplication(t *testing.T) {
	t.Parallel()
	manual, err := os.ReadFile("../../docs/reference/postgres.md")
	must(t, err)
	statement := strings.ReplaceAll(postgres.KeyIndexStatement(), `"`, "")
	if !strings.Contains(strings.Join(strings.Fields(string(manual)), " "), statement) {
		t.Errorf("the manual lacks the statement %s", statement)
	}
	for reason, test := range map[string]struct{ parameter, statement string }{
		"build_index=off":     {"build_index=off", `SELECT`},
		"logical replication": {"build_index=on", `CREATE PUBLICATION p`},
	} {
		server := testservice.Postgres(t)
		s := openIndexed(t, postgres.Options{URL: server.URL("schema=q", test.parameter)})
		admin(t, server, test.statement, `DROP INDEX q.states_by_key`)
		wantLogged(t, s.review(false)+s.review(false), reason, 1)
		admin(t, server, strings.Replace(statement, "quern.", "q.", 1))
		postgres.ForgetMissingIndex(s.Store)
		wantLogged(t, s.review(true), "index", 0)
	}
}

// holdSnapshot begins a transaction, and makes its snapshot old.
func holdSnapshot(t *testing.T, server *pgproc.Server) *pgx.Conn {
	t.Helper()
	conn, err := pgx.Connect(t.Context(), server.URL())
	must(t, err)
	t.Cleanup(func() { _ = conn.Close(context.WithoutCancel(t.Context())) })
	_, err = conn.Exec(t.Context(), `BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT`)
	must(t, err)
	admin(t, server, slices.Repeat([]string{`SELECT txid_current()`}, 100)...)
	return conn
}

func TestTheFirstLongSnapshotLeavesTheIndexUsable(t *testing.T) {
	t.Parallel()
	server := testservice.Postgres(t)
	s := openIndexed(t, postgres.Options{URL: server.URL("schema=q")})
	holdSnapshot(t, server)
	s.review(true)
	if queryText(t, server, `SELECT (to_regclass('q.hot') IS NULL)::text`) == "true" {
		t.Error("the table of hot records has not been created")
	}
}

func TestTheBuildWaitsForALongSnapshot(t *testing.T) {
	t.Parallel()
	server := testservice.Postgres(t)
	s := openIndexed(t, postgres.Options{URL: server.URL("schema=q")})
	admin(t, server, `DROP INDEX q.states_by_key`)
	holder := holdSnapshot(t, server)
	wantLogged(t, s.review(false), "long transaction", 1)
	_, err := holder.Exec(t.Context(), `COMMIT`)
	must(t, err)
	s.review(true)
}

func TestTheBuildOfAnOperatorIsLeftAlone(t *testing.T) {
	t.Parallel()
	server := testservice.Postgres(t)
	s := openIndexed(t, postgres.Options{URL: server.URL("schema=q")})
	admin(t, server, `DROP INDEX q.states_by_key`)
	writer, err := pgx.Connect(t.Context(), server.URL())
	must(t, err)
	_, err = writer.Exec(t.Context(), `BEGIN; LOCK q.states IN ROW EXCLUSIVE MODE`) // the build waits for it
	must(t, err)
	var operator sync.WaitGroup
	operator.Go(func() { admin(t, server, strings.Replace(postgres.KeyIndexStatement(), `"quern"`, "q", 1)) })
	for queryText(t, server, `SELECT (to_regclass('q.states_by_key') IS NULL)::text`) == "true" {
	}
	log := s.review(false)
	must(t, writer.Close(t.Context()))
	operator.Wait()
	postgres.ForgetMissingIndex(s.Store)
	wantLogged(t, log+s.review(true), "index", 0)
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
	admin(t, server, `DROP INDEX q.states_by_key`, `CREATE ROLE guest LOGIN`, `GRANT USAGE ON SCHEMA q TO guest`, `GRANT ALL ON ALL TABLES IN SCHEMA q TO guest`)
	s := openIndexed(t, postgres.Options{URL: server.URL("schema=q", "user=guest")})
	wantLogged(t, s.review(false), "the role must own", 1)
	if !s.Usable() {
		t.Error("the store has become unusable")
	}
}

func TestAnotherFailureOfTheBuildDoesNotBlameTheRole(t *testing.T) {
	t.Parallel()
	server := testservice.Postgres(t)
	s := openIndexed(t, postgres.Options{URL: server.URL("schema=q")})
	admin(t, server, `DROP INDEX q.states_by_key`, `CREATE TABLE q.states_by_key ()`)
	log := s.review(false)
	wantLogged(t, log, "cannot create the index states_by_key", 1)
	wantLogged(t, log, "the role", 0)
	admin(t, server, `DROP TABLE q.states_by_key`)
	s.review(true)
}
