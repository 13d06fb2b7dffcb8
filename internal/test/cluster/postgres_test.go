//go:build system || long

package cluster

import (
	"context"
	"errors"
	"net"

	"github.com/jackc/pgx/v5"

	"github.com/quern-io/quern/internal/test/rig/clusterproc"
	"github.com/quern-io/quern/internal/test/rig/pgproc"
	"github.com/quern-io/quern/internal/test/rig/poll"
	"github.com/quern-io/quern/internal/test/rig/testservice"
)

func (w *testCluster) startPostgres(standby bool) {
	w.t.Helper()
	w.pg = testservice.Postgres(w.t)
	w.primary.Store(w.pg)
	if standby {
		w.addStandby()
	}
}

// dialPrimary connects to the current primary, as the proxy of a failover tool does.
func (w *testCluster) dialPrimary(ctx context.Context) (net.Conn, error) {
	return clusterproc.DialTo("unix", w.primary.Load().Socket())(ctx)
}

// addStandby starts a standby, and returns once PostgreSQL's commits wait for it.
func (w *testCluster) addStandby() {
	w.t.Helper()
	var err error
	w.standby, err = w.pg.Standby(soon(w.t))
	w.check(err)
	w.t.Cleanup(func() { w.check(w.standby.Close()) })
	w.execute(w.pg, `ALTER SYSTEM SET synchronous_standby_names = '*'`)
	w.execute(w.pg, `SELECT pg_reload_conf()`)
	w.awaitRow(w.pg, `pg_stat_replication WHERE sync_state = 'sync'`)
}

// execute runs an SQL statement on a server.
func (w *testCluster) execute(server *pgproc.Server, statement string) {
	w.t.Helper()
	ctx := soon(w.t)
	conn, err := pgx.Connect(ctx, server.URL())
	w.check(err)
	_, err = conn.Exec(ctx, statement)
	w.check(errors.Join(err, conn.Close(ctx)))
}

// awaitRow waits until a query finds a row. The query begins after the word FROM.
func (w *testCluster) awaitRow(server *pgproc.Server, query string) {
	w.t.Helper()
	ctx := soon(w.t)
	conn, err := pgx.Connect(ctx, server.URL())
	w.check(err)
	poll.Within(w.t, patience, "there is a row in "+query, func() (found bool) {
		w.check(conn.QueryRow(ctx, `SELECT EXISTS (SELECT FROM `+query+`)`).Scan(&found))
		return found
	})
	w.check(conn.Close(ctx))
}
