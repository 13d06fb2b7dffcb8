//go:build system || long

package postgres_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/quern-io/quern/internal/test/rig/pgproc"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/postgres"
)

// holding returns a statement that takes an advisory lock of a store, as a bare member does.
func holding(s *postgres.Spread, lock string) string {
	return fmt.Sprintf(`SELECT pg_advisory_lock_shared(%d);`, postgres.Advisory(s, lock))
}

// held returns an SQL condition that holds while a session has an advisory lock of a store.
func held(s *postgres.Spread, lock string) string {
	return fmt.Sprintf(`EXISTS (SELECT FROM pg_locks WHERE classid::bigint << 32 | objid::bigint = %d)`, postgres.Advisory(s, lock))
}

// grantIn returns the statements that the only warning in a store's status advises.
func grantIn(t *testing.T, s *postgres.Spread) string {
	t.Helper()
	servers, _, err := s.Status(t.Context())
	if err != nil || len(servers[0].Warnings) != 1 || len(s.Warnings()) != 1 {
		t.Fatalf("got %+v, %v, want one warning", servers, err)
	}
	_, advice, _ := strings.Cut(servers[0].Warnings[0], ": run ")
	return strings.TrimSuffix(advice, "then restart the node")
}

// awaitBeats waits until a beat that started after the call has been acknowledged.
func awaitBeats(t *testing.T, f farm) {
	t.Helper()
	f.exec(t, 0, `CREATE TABLE SCHEMA.earlier AS TABLE SCHEMA.history`)
	eventually(t, func() bool { return f.is(t, 0, `h.beat > e.beat + 2 FROM SCHEMA.history h, SCHEMA.earlier e`) })
}

// TestBeatGoesBack simulates a restore that loses none of the member's own commits.
func TestBeatGoesBack(t *testing.T) {
	t.Parallel()
	f := commonFarm(t)
	s := openSpread(t, postgres.Watchful(postgres.Options{URL: f.url(0)}))
	awaitBeats(t, f)
	f.exec(t, 0, `UPDATE SCHEMA.history SET beat = 0`)
	wantError(t, problem(t, s, "main"), postgres.ErrBackwards, "at an earlier time")
}

// TestBeatsRunIntoTheNextEra checks that only an accepted loss makes a member reload its shards.
func TestBeatsRunIntoTheNextEra(t *testing.T) {
	t.Parallel()
	f := commonFarm(t)
	o := postgres.Watchful(postgres.Options{URL: f.url(0)})
	s, other := openSpread(t, o), openSpread(t, o)
	awaitBeats(t, f)
	raise(t, s, storage.Raise{Shard: 1, Epoch: 5})
	f.exec(t, 0, `UPDATE SCHEMA.history SET beat = (1::bigint << 32) - 2`)
	eventually(t, func() bool { return f.is(t, 0, `beat >> 32 = 1 FROM SCHEMA.history`) })
	must(t, problem(t, s, "main"))
	wantCommit(t, s, batch(1, 5, "k", "v"), storage.Done, nil)

	f.exec(t, 0, `UPDATE SCHEMA.history SET lost = 'it was restored'`)
	wantError(t, problem(t, other, "main"), postgres.ErrBackwards, "it was restored")
	_, err := other.Accept(t.Context(), "main")
	must(t, err)
	must(t, problem(t, s, "main"))
	wantCommit(t, s, batch(1, 5, "k", "based on a lost commit"), storage.Fenced, postgres.ErrBackwards)
}

// TestVerdictsOfABareMember exchanges a loss and its acceptance with a bare member, in both
// directions.
func TestVerdictsOfABareMember(t *testing.T) {
	t.Parallel()
	f := commonFarm(t)
	s := openSpread(t, f.options(nil))
	own(t, s, 1)
	f.session(t, holding(s, "lone node"))
	doubting := f.session(t, holding(s, "doubt"))
	wantError(t, problem(t, s, "main"), postgres.ErrBackwards, "a node has found")
	accepted := make(chan error, 1)
	go func() {
		_, err := s.Accept(t.Context(), "main")
		accepted <- err
	}()
	eventually(t, func() bool { return f.is(t, 0, held(s, "accept")) })
	must(t, errors.Join(doubting.Close(t.Context()), <-accepted, problem(t, s, "main")))

	raise(t, s, storage.Raise{Shard: 1, Epoch: 6})
	f.exec(t, 0, loseRaise)
	wantError(t, problem(t, s, "main"), postgres.ErrBackwards, "shard 1")
	if !f.is(t, 0, held(s, "doubt")) {
		t.Error("the bare member cannot learn of the loss")
	}
	f.session(t, holding(s, "accept"))
	must(t, problem(t, s, "main"))
	eventually(t, func() bool { return f.is(t, 0, `NOT `+held(s, "doubt")) })
	wantCommit(t, s, batch(1, 6, "k", "based on a lost commit"), storage.Fenced, postgres.ErrBackwards)
}

// TestRoleWithoutCreate opens the schema of an earlier release with a role that may only use its tables.
func TestRoleWithoutCreate(t *testing.T) {
	t.Parallel()
	f := newFarm(t, 1)
	must(t, openSpread(t, postgres.Options{URL: f.servers[0].URL()}).Close(t.Context()))
	admin(t, f.servers[0], `DROP TABLE quern.history, quern.commits; CREATE ROLE plain LOGIN; GRANT USAGE ON SCHEMA quern TO plain;
	GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA quern TO plain`)
	o := postgres.Options{URL: f.servers[0].URLAs("plain", "", pgproc.Role)}
	first, second := openSpread(t, o), openSpread(t, o)
	own(t, first, 1)
	f.exec(t, 0, `UPDATE quern.shards SET time = 99`)
	wantError(t, problem(t, first, "main"), postgres.ErrBackwards, "shard 1")
	wantError(t, problem(t, second, "main"), postgres.ErrBackwards, "a node has found")
	_, err := second.Accept(t.Context(), "main")
	must(t, errors.Join(err, problem(t, first, "main"), problem(t, second, "main")))
	wantCommit(t, first, batch(1, 5, "k", "based on a lost commit"), storage.Fenced, postgres.ErrBackwards)

	admin(t, f.servers[0], grantIn(t, first))
	if got := openSpread(t, o).Warnings(); len(got) > 0 {
		t.Errorf("after the grant: %q", got)
	}
}
