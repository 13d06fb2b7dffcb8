//go:build system

package postgres_test

import (
	"fmt"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	reported "github.com/quern-io/quern/internal/observe/problem"
	"github.com/quern-io/quern/internal/test/rig/pgproc"
	"github.com/quern-io/quern/internal/test/rig/poll"
	"github.com/quern-io/quern/internal/test/rig/testservice"
	"github.com/quern-io/quern/storage/postgres"
)

func TestLackOfConnectionsIsReportedEarly(t *testing.T) {
	t.Parallel()
	server := testservice.Postgres(t, "max_connections=30")
	log, problems := reported.Watched(slog.New(slog.DiscardHandler))
	var nodes atomic.Int32
	openSpread(t, postgres.Options{URL: server.URL(), Logger: log, Nodes: func() int { return int(nodes.Load()) }})
	await := func(text string) {
		t.Helper()
		poll.Within(t, time.Minute, "the problems have "+text, func() bool { return strings.Contains(fmt.Sprint(problems.Current()), text) })
	}

	f := farm{servers: []*pgproc.Server{server}}
	const sessions = `(SELECT count(*) FROM pg_stat_activity WHERE application_name = 'quern')`
	eventually(t, func() bool { return f.is(t, 0, sessions+" >= 6") })
	nodes.Store(2)
	await("pool_max_conns=16, the nodes may open 32")
	eventually(t, func() bool { return f.is(t, 0, sessions+" BETWEEN 1 AND 3") })
	nodes.Store(1)
	await("[]")

	for { // another program takes the rest
		conn, err := pgx.Connect(t.Context(), server.URL())
		if err != nil {
			break
		}
		defer conn.Close(t.Context())
	}
	await("in use")
}
