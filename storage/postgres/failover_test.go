//go:build system

package postgres_test

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/quern-io/quern/internal/test/rig/pgproc"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/postgres"
	"github.com/quern-io/quern/storage/storagetest"
)

// lag stops a standby once it has everything that the farm's first server has written so far.
func (f farm) lag(t *testing.T, standby *pgproc.Server) {
	t.Helper()
	f.exec(t, 0, `CREATE TABLE replicated ()`)
	eventually(t, func() bool { return is(t, standby.URL(), `SELECT to_regclass('replicated') IS NOT NULL`) })
	must(t, standby.Stop())
}

// verdictOn waits until s either uses the first server or reports a loss.
func verdictOn(t *testing.T, s *postgres.Spread) (err error) {
	t.Helper()
	eventually(t, func() bool {
		err = s.Read(t.Context(), 1, nil, nil)
		return err == nil || errors.Is(err, postgres.ErrBackwards)
	})
	return err
}

// TestLaggingStandby promotes the standby that a quorum of one did not wait for. The only node that knew the
// lost commit fails together with the primary.
func TestLaggingStandby(t *testing.T) {
	t.Parallel()
	f := newFarm(t, 1)
	lagging, url := f.withStandby(t, false)
	f.withStandby(t, false)
	admin(t, f.servers[0], `ALTER SYSTEM SET synchronous_standby_names = 'ANY 1 (*)'`)
	must(t, f.servers[0].Reload(t.Context()))
	o := postgres.Watchful(postgres.Options{URL: url})
	failing, survivor := openSpread(t, o), openSpread(t, o)
	own(t, failing, 1)
	f.lag(t, lagging)
	wantCommit(t, failing, batch(1, 5, "k", "lost"), storage.Done, nil)
	must(t, failing.Close(t.Context()))
	awaitBeats(t, f)
	must(t, errors.Join(f.servers[0].Kill(), lagging.Start(t.Context())))
	admin(t, lagging, `SELECT pg_promote()`)
	wantError(t, verdictOn(t, survivor), postgres.ErrBackwards, "a standby that lacked commits was promoted")
	refused(t, survivor, storage.Raise{Shard: 1, Epoch: 6}, postgres.ErrBackwards)
}

// TestSwitchover promotes an asynchronous standby. The store continues only if the owners of all shards find
// their last commits.
func TestSwitchover(t *testing.T) {
	t.Parallel()
	const unproved = "did not wait for a synchronous standby"
	for name, c := range map[string]struct {
		servers int
		says    string
	}{
		"clean":            {1, ""},
		"several servers":  {2, ""},
		"owner is gone":    {1, unproved},
		"lease has ended":  {1, unproved},
		"planned move":     {2, unproved},
		"same millisecond": {1, "lacks an acknowledged commit of shard 1"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newFarm(t, c.servers)
			standby, url := f.withStandby(t, false)
			patience := time.Hour
			if c.says == unproved {
				patience = 2 * time.Second
			}
			owns := func(shard uint32) bool { return name != "lease has ended" || shard != 2 }
			o := postgres.Confirming(postgres.Still(postgres.Options{URL: url}, nil), owns, patience)
			members := []*postgres.Spread{f.grow(t, o), openSpread(t, o)}
			for shard := range uint32(storagetest.Shards) {
				own(t, members[shard%2], shard)
			}
			must(t, members[0].Balance(t.Context()))
			switch name {
			case "several servers":
				for _, s := range members {
					postgres.Settle(t.Context(), s)
				}
			case "owner is gone":
				must(t, members[0].Close(t.Context()))
			case "same millisecond":
				f.lag(t, standby)
			}
			b := batch(1, 5, "k", "last")
			b.Time = 100
			wantCommit(t, members[1], b, storage.Done, nil)
			must(t, f.servers[0].Stop()) // waits until a running standby has everything
			if name == "same millisecond" {
				must(t, standby.Start(t.Context()))
			}
			admin(t, standby, `SELECT pg_promote()`)
			var err error
			eventually(t, func() bool {
				_, _, _ = members[0].Status(t.Context())
				err = problem(t, members[1], "main")
				return err == nil || errors.Is(err, postgres.ErrBackwards)
			})
			if c.says != "" {
				wantError(t, err, postgres.ErrBackwards, c.says)
				return
			}
			must(t, errors.Join(err, problem(t, members[0], "main")))
			for shard := range uint32(storagetest.Shards) {
				wantCommit(t, members[shard%2], batch(shard, 5, "l", fmt.Sprint(shard)), storage.Done, nil)
			}
			wantContents(t, openSpread(t, o), 1, map[string]string{"k": "last", "l": "1"})
		})
	}
}

// TestSingleNodeContinues promotes the synchronous standby of a node without a cluster.
func TestSingleNodeContinues(t *testing.T) {
	t.Parallel()
	f := newFarm(t, 1)
	standby, url := f.withStandby(t, true)
	s := opened(t, postgres.Options{URL: url, Lone: true, Patience: time.Minute})
	own(t, s, 1)
	must(t, f.servers[0].Kill())
	admin(t, standby, `SELECT pg_promote()`)
	raise(t, s, storage.Raise{Shard: 1, From: 5, Epoch: 6})
	wantContents(t, s, 1, map[string]string{"k": "v"})
}
