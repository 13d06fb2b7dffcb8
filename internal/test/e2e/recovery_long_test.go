//go:build long

package e2e

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/pgproc"
	"github.com/quern-io/quern/internal/test/rig/poll"
	"github.com/quern-io/quern/internal/test/rig/testservice"
)

// A till sends a cent to another till in each call, either in a message or in a transaction.
type till struct{ Cents, Sent int64 }

var (
	tillSend = grains.Write[string, struct{}]("Till", "Send")
	tillTake = grains.Write[struct{}, struct{}]("Till", "Take")
	tillGet  = grains.Read[struct{}, till]("Till", "Get")
)

func tills() *grains.Kind {
	return grains.New("Till",
		grains.OnWrite(tillSend, func(s *till, t *grains.Turn, to string) (struct{}, error) {
			s.Cents--
			s.Sent++
			if to != "" {
				tillTake.Send(t, to, struct{}{})
			}
			return struct{}{}, nil
		}),
		grains.OnWrite(tillTake, func(s *till, _ *grains.Turn, _ struct{}) (struct{}, error) {
			s.Cents++
			return struct{}{}, nil
		}),
		grains.OnRead(tillGet, func(s *till, _ *grains.View, _ struct{}) (till, error) { return *s, nil }))
}

const tillCount = 4

func tillKey(i int) string { return fmt.Sprint("till-", i%tillCount) }

// tillLoad has one caller for each till, and counts the payments that were acknowledged.
type tillLoad struct {
	acknowledged [tillCount]atomic.Int64
	stopped      atomic.Bool
	callers      sync.WaitGroup
}

func startTills(t *testing.T, node *quern.Node) *tillLoad {
	t.Helper()
	l := new(tillLoad)
	for i := range tillCount {
		l.callers.Go(func() {
			for !l.stopped.Load() {
				if err := payFromTill(t.Context(), node, i, l.acknowledged[i].Load()%2 == 0); err != nil {
					t.Error(err)
					return
				}
				l.acknowledged[i].Add(1)
			}
		})
	}
	return l
}

func payFromTill(ctx context.Context, node *quern.Node, i int, inMessage bool) error {
	if inMessage {
		_, err := tillSend.Call(ctx, node, tillKey(i), tillKey(i+1))
		return err
	}
	txn := handles.NewTxn(node, tillKey(i))
	tillSend.In(txn, tillKey(i), "")
	tillTake.In(txn, tillKey(i+1), struct{}{})
	return txn.Commit(ctx)
}

func (l *tillLoad) counts() (all [tillCount]int64) {
	for i := range all {
		all[i] = l.acknowledged[i].Load()
	}
	return all
}

// awaitMore waits until each till has made some more payments.
func (l *tillLoad) awaitMore(t *testing.T) {
	t.Helper()
	for i, was := range l.counts() {
		poll.Within(t, time.Minute, "the tills pay", func() bool { return l.acknowledged[i].Load() >= was+30 })
	}
}

// TestPointInTimeRecoveryOfPostgres follows the manual's procedure, to a moment in the middle of a load.
func TestPointInTimeRecoveryOfPostgres(t *testing.T) {
	ctx := t.Context()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	ask := func(server *pgproc.Server, query string) (answer string) {
		t.Helper()
		db, err := pgx.Connect(ctx, server.URL())
		must(err)
		must(errors.Join(db.QueryRow(ctx, "SELECT ("+query+")::text").Scan(&answer), db.Close(ctx)))
		return answer
	}
	server := testservice.Postgres(t, pgproc.Archiving()...)
	cfg := quern.Config{Store: server.URL(), Shards: 8, Kinds: []*grains.Kind{tills()}}
	node, err := quern.Open(ctx, cfg)
	must(err)
	load := startTills(t, node)
	base, err := server.BaseBackup(ctx)
	must(err)
	t.Cleanup(func() { must(base.Close()) })

	load.awaitMore(t)
	before := load.counts()
	target := ask(server, "clock_timestamp()")
	after := load.counts()
	load.awaitMore(t)
	load.stopped.Store(true)
	load.callers.Wait()
	lost, err := node.Map("version").Put(ctx, []byte("lost"), handles.PutOptions{})
	must(err)
	must(node.SetReadOnly(ctx, true))
	must(node.Close(ctx))
	last := ask(server, "pg_walfile_name(pg_switch_wal())")
	poll.Within(t, time.Minute, "the log is archived", func() bool {
		return ask(server, "SELECT coalesce(last_archived_wal, '') FROM pg_stat_archiver") >= last
	})

	must(base.RecoverTo(ctx, target))
	poll.Within(t, time.Minute, "the recovery ends", func() bool { return ask(base, "pg_is_in_recovery()") == "false" })
	cfg.Store = base.URL()
	_, err = quern.RestoredPostgres(ctx, cfg.Store)
	must(err)
	node, err = quern.Open(ctx, cfg)
	must(err)
	defer func() { must(node.Close(ctx)) }()
	must(node.ResumeGrains(ctx))

	var found [tillCount]till
	poll.Within(t, time.Minute, "each till has received what its neighbor has sent", func() bool {
		for i := range found {
			found[i], err = tillGet.Call(ctx, node, tillKey(i), struct{}{})
			must(err)
		}
		for i, from := range found {
			if to := found[(i+1)%tillCount]; to.Cents+to.Sent != from.Sent {
				return false
			}
		}
		return true
	})
	for i, s := range found {
		if s.Sent < before[i] || s.Sent > after[i]+1 { // one payment may have been on its way to its caller
			t.Errorf("till %d has made %d payments, but %d to %d were acknowledged at the target time", i, s.Sent, before[i], after[i])
		}
	}
	if version, err := node.Map("version").Put(ctx, []byte("new"), handles.PutOptions{}); version <= lost || err != nil {
		t.Errorf("got the version %d, %v; want one above %d", version, err, lost)
	}
	t.Logf("acknowledged at the target time: %v; at the end: %v; restored: %v", before, load.counts(), found)
}
