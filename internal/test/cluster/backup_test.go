//go:build long

package cluster

import (
	"context"
	"errors"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/quern-io/quern/internal/test/cluster/testdata/bank/ledger"
	"github.com/quern-io/quern/internal/test/rig/clusterproc"
	"github.com/quern-io/quern/internal/test/rig/pgproc"
	"github.com/quern-io/quern/internal/test/rig/poll"
	"github.com/quern-io/quern/internal/test/rig/testservice"
)

// TestBackupOfSeveralServers backs up three PostgreSQL servers while accounts pay each other with messages
// and shards move. It restores each backup, to three, two and one servers. Every payment that an account
// has made in the backup must then arrive once.
func TestBackupOfSeveralServers(t *testing.T) {
	t.Parallel()
	backups := t.TempDir()
	b := newBank(t, setting{postgres: true, args: []string{"--backup-dir", backups, "--backup-every", "0"}}, presentBank)
	servers := []*pgproc.Server{b.pg, testservice.Postgres(t), testservice.Postgres(t)}
	others := []string{"--server=pg2=" + servers[1].URL(), "--server=pg3=" + servers[2].URL()}
	b.storeCommand("add", "pg2", servers[1].URL())
	b.storeCommand("add", "pg3", servers[2].URL())
	var acked []map[pair]int64
	for i, change := range [][]string{{"balance"}, {"balance", "--wait"}, {"drain", "main"}} {
		b.storeCommand(change...)
		b.awaitPayments(200)
		acked = append(acked, b.acknowledged())
		b.command("backup", clusterproc.Name(i), "--addr", b.addresses())
	}
	b.stopPayers()
	b.audit()

	for i := range acked {
		for node := 1; node <= b.nodes; node++ {
			b.cluster.Node(node).Kill()
		}
		for _, server := range servers {
			b.dropSchema(server)
		}
		b.command(slices.Concat([]string{"restore", filepath.Join(backups, clusterproc.Name(i)), "--store", b.pg.URL()}, others[i:])...)
		b.start(1)
		if code, err := b.cluster.Node(1).Wait(soon(t)); code == 0 || err != nil {
			t.Fatalf("a node on the restored store was not rejected by the original's cluster: %d, %v", code, err)
		}
		b.check(b.consul.Delete(soon(t), "quern/c/?recurse"))
		for node := 1; node <= b.nodes; node++ {
			b.start(node)
		}
		b.settle()
		t.Logf("backup %d has %d payments under way", i, b.underWay(acked[i]))
		b.command("grain", "resume", "--addr", b.addresses())
		poll.Within(t, patience, "all payments in the backup have arrived", func() bool { return b.underWay(acked[i]) == 0 })
	}
}

// command runs the quern command.
func (b *bank) command(args ...string) {
	b.t.Helper()
	cmd := exec.CommandContext(soon(b.t), binary, args...)
	cmd.Env = clusterproc.Environ()
	if out, err := cmd.CombinedOutput(); err != nil {
		b.t.Fatalf("%v: %v\n%s", args, err, out)
	}
}

// dropSchema deletes the store from a server, once the sessions of the killed nodes have ended.
func (b *bank) dropSchema(server *pgproc.Server) {
	b.t.Helper()
	ctx := soon(b.t)
	conn, err := pgx.Connect(ctx, server.URL())
	b.check(err)
	poll.Within(b.t, patience, "the nodes' sessions have ended", func() (ended bool) {
		b.check(conn.QueryRow(ctx, `SELECT NOT EXISTS (SELECT FROM pg_stat_activity WHERE application_name = 'quern')`).Scan(&ended))
		return ended
	})
	_, err = conn.Exec(ctx, `DROP SCHEMA IF EXISTS quern CASCADE`)
	b.check(errors.Join(err, conn.Close(context.WithoutCancel(ctx))))
}

// underWay returns the number of payments that were made but have not arrived. The test fails if one of
// the given payments was not made, or if a payment has arrived twice or without having been made.
func (b *bank) underWay(acked map[pair]int64) (n int64) {
	b.t.Helper()
	arrived, wrong := b.arrived()
	for _, how := range wrong {
		b.t.Fatal(how)
	}
	for payer := range allAccounts {
		a, err := ledger.Get.Call(soon(b.t), b.client, account(payer), struct{}{})
		b.check(err)
		for payee := 1; payee <= payees; payee++ {
			p := pair{account(payer), account(payer + payee)}
			made := a.Sent[p.to]
			if made < acked[p] || arrived[p] > made {
				b.t.Fatalf("%v: %d payments were acknowledged before the backup, %d were made and %d have arrived", p, acked[p], made, arrived[p])
			}
			n += made - arrived[p]
		}
	}
	return n
}
