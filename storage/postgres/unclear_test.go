//go:build system

package postgres_test

import (
	"context"
	"slices"
	"sync/atomic"
	"testing"

	"github.com/quern-io/quern/internal/test/rig/testservice"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/postgres"
)

// TestErrorsThatProveNothing imitates a proxy that reports its own error when the server goes
// away, even though the server has committed. The verdict must be Unclear, whatever the error's
// code.
func TestErrorsThatProveNothing(t *testing.T) {
	t.Parallel()
	server := testservice.Postgres(t)
	for name, failure := range map[string]answer{
		"a pooler's":             refusal("FATAL", "FATAL", "08P01", "server conn crashed?"),
		"a server's that stops":  refusal("FATAL", "FATAL", "57P01", "terminating connection due to administrator command"),
		"in another language":    refusal("ERROR", "FATAL", "XX000", "la conexión se ha cerrado"),
		"of a constraint's code": refusal("FATAL", "FATAL", "23514", "no"),
		"lost, as an error":      refusal("ERROR", "ERROR", "08006", "remote server read/write error"),
		"outcome unknown":        refusal("ERROR", "ERROR", "40003", "result is ambiguous"),
		"without severity":       refusal("ERROR", "", "40001", "no"),
	} {
		for _, place := range []string{"instead of all answers", "instead of the commit's"} {
			t.Run(name+", "+place, func(t *testing.T) {
				t.Parallel()
				var armed atomic.Bool
				url := startRelay(t, server, func(said []answer) ([]answer, bool) {
					at := slices.IndexFunc(said, func(a answer) bool { return a.completes("COMMIT") })
					if at < 0 || !armed.CompareAndSwap(true, false) {
						return said, false
					}
					if place == "instead of all answers" {
						at = 0
					}
					return append(slices.Clone(said[:at]), failure), true
				})
				s := open(t, postgres.Options{URL: url + "&" + schema()})
				defer func() { _ = s.Close(context.WithoutCancel(t.Context())) }()
				raise(t, s, storage.Raise{Shard: 1, Epoch: 1})
				armed.Store(true)
				wantCommit(t, s, batch(1, 1, "k", "v"), storage.Unclear, postgres.ErrUnavailable)
				if got := get(t, s, 1, "k"); got != "v" {
					t.Errorf("the server has committed %q", got)
				}
			})
		}
	}
}
