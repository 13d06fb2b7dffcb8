//go:build system

package node_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/jackc/pgx/v5"

	"github.com/quern-io/quern/internal/test/rig/poll"
	"github.com/quern-io/quern/internal/test/rig/testnode"
	"github.com/quern-io/quern/internal/test/rig/testservice"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// TestStoreChecksAreReported starts a member on a server that has lost commits and runs without fsync. The
// member must report both, and must be able to accept the loss.
func TestStoreChecksAreReported(t *testing.T) {
	t.Parallel()
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	server := testservice.Postgres(t, "fsync=off")
	w := &members{T: t, store: server.URL("check_fsync=off"), Cluster: testnode.NewCluster("c", 0)}
	w.disks[1], w.disks[2] = vfs.NewMem(), vfs.NewMem()
	n, err := w.open(1, "")
	check(err)
	check(n.Close(t.Context()))
	conn, err := pgx.Connect(t.Context(), server.URL())
	check(err)
	_, err = conn.Exec(t.Context(), `UPDATE quern.history SET lost = 'it may have lost commits'`)
	check(err)
	check(conn.Close(t.Context()))

	n, err = w.open(2, "")
	check(err)
	poll.Within(t, time.Minute, "the node is among the members, whose findings are reported", func() bool {
		status, err := n.Status(t.Context())
		check(err)
		return slices.ContainsFunc(status.GetNodes(), func(of *quernv1.ClusterNode) bool {
			return of.GetNode() == "n2" && of.GetState() == "ready"
		})
	})
	status, err := n.StoreStatus(t.Context(), nil)
	check(err)
	activity, err := n.Activity(t.Context(), nil)
	check(err)
	for _, report := range []string{fmt.Sprint(status), fmt.Sprint(activity.GetFindings())} {
		if !strings.Contains(report, "fsync is off") || !strings.Contains(report, "may have lost commits") {
			t.Errorf("the warning or the loss is missing: %s", report)
		}
	}
	_, err = n.ChangeStore(t.Context(), &quernv1.StoreServiceChangeRequest{Action: "accept", Server: "main"})
	check(err)
}
