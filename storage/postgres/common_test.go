//go:build system || long

package postgres_test

import (
	"context"
	"sync"
	"testing"

	"github.com/quern-io/quern/internal/test/rig/pgproc"
	"github.com/quern-io/quern/internal/test/rig/testservice"
)

var startCommon = sync.OnceValues(func() (*pgproc.Server, error) {
	server, err := pgproc.Start(context.Background(), "max_connections=300")
	if err == nil {
		afterAll = append(afterAll, server.Close)
	}
	return server, err
})

// commonServer returns a server that many tests share. A test may use it if it stays within its own schemas, does
// not look at the sessions of others, and works whether or not another test has an old snapshot.
func commonServer(t *testing.T) *pgproc.Server {
	t.Helper()
	server, err := startCommon()
	testservice.UsePostgres(t, server, err)
	return server
}

// commonFarm returns a farm of the common server.
func commonFarm(t *testing.T) farm {
	t.Helper()
	return farm{}.andCommon(t).fresh()
}

// andCommon returns the farm with the common server as its last one.
func (f farm) andCommon(t *testing.T) farm {
	t.Helper()
	f.servers = append(f.servers, commonServer(t))
	return f
}
