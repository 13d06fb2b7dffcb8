package node

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage/embedded/backup"
)

// fussyFS is a file system on which the creation of files in /backups can be made to fail.
type fussyFS struct {
	vfs.FS

	failing atomic.Bool
}

func (f *fussyFS) Create(name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	if f.failing.Load() && strings.HasPrefix(name, "/backups/") {
		return nil, errors.New("the disk is broken")
	}
	return f.FS.Create(name, c)
}

// TestBackupSchedule follows a single node through its first backups, a restart, a broken target and
// a restore, and checks the backups, the metric and the console's findings.
func TestBackupSchedule(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const every = 20 * time.Second
		fsys, began := &fussyFS{FS: vfs.NewMem()}, time.Now()
		var n *Node
		open := func(data string) {
			var err error
			cfg := Config{DataDir: data, Shards: 1, BackupDir: "/backups", BackupEvery: every, BackupKeep: 2}
			if n, err = OpenIn(t.Context(), cfg, Environment{FS: fsys}); err != nil {
				t.Fatal(err)
			}
		}
		shut := func() {
			if err := n.Close(t.Context()); err != nil {
				t.Error(err)
			}
		}
		// at waits until the given second, and then compares the seconds at which the kept backups
		// started, the metric and the findings with want.
		at := func(second int, want ...string) {
			t.Helper()
			time.Sleep(time.Until(began.Add(time.Duration(second) * time.Second)))
			synctest.Wait()
			names, _ := fsys.List("/backups")
			slices.Sort(names)
			var got bytes.Buffer
			for _, name := range names {
				if b, err := backup.Find(fsys, "/backups/"+name); err == nil {
					fmt.Fprintf(&got, "%.0f ", b.StartedAt.Sub(began).Seconds())
				}
			}
			status, _ := n.Status(t.Context())
			fmt.Fprintf(&got, "with %d findings ", len(clusterFindings(status)))
			for _, f := range clusterFindings(status) {
				fmt.Fprintln(&got, f.GetAlert(), f.GetWhat())
			}
			shown := got.String()
			n.Metrics().WritePrometheus(&got)
			if !strings.HasPrefix(shown, want[0]) || slices.ContainsFunc(want, func(s string) bool { return !strings.Contains(got.String(), s) }) {
				t.Errorf("at %d s: want %q, got %q and %v", second, want, shown, n.backupStatus())
			}
		}
		open("/data")
		defer shut()
		at(1, "0 with 0", "quern_backup_age_seconds 1\n", "quern_backup_interval_seconds 20\n")
		at(45, "20 40 with 0")
		shut()
		open("/data")
		at(59, "20 40 with 0", "quern_backup_age_seconds 19\n")
		at(61, "40 60 with 0")
		fsys.failing.Store(true)
		at(81, "40 60 with 1", "the disk is broken", "quern_backup_failures_total 1\n")
		at(101, "40 60 with 2", "QuernBackupOld the newest backup is 41s old", "quern_backup_failures_total 3\n") // after 0, 5 and 15 s
		fsys.failing.Store(false)
		at(116, "60 115 with 0")
		shut()
		if _, err := RestoreDataIn(t.Context(), fsys, "/backups", "/copy", RestoreOptions{}); err != nil {
			t.Fatal(err)
		}
		open("/copy")
		at(120, "60 115 with 2", "original of this restored store", "quern_backup_age_seconds +Inf\n")
		if _, err := n.Backup(t.Context(), "/backups/"); err != nil {
			t.Fatal(err)
		}
		at(161, "60 115 140 160 with 0")
	})
}

// TestBackupFromTheFuture checks that a backup that was made with a wrong clock is not taken for a
// recent one.
func TestBackupFromTheFuture(t *testing.T) {
	t.Parallel()
	n := &Node{cfg: Config{BackupDir: "/backups"}}
	n.backups.state.last = &backup.Backup{Dir: "/backups/x", StartedAt: time.Now().Add(24 * time.Hour)}
	if status := n.backupStatus(); status.GetLast() != "" {
		t.Error(status)
	}
}

func TestWhoseTurn(t *testing.T) {
	t.Parallel()
	wrote := func(n *quernv1.ClusterNode, by string, age float64) {
		n.Backups.Last, n.Backups.WrittenBy, n.Backups.AgeSeconds = "x", by, age
	}
	for name, c := range map[string]struct {
		change func(a, b, c *quernv1.ClusterNode)
		want   string
	}{
		"the first backup":      {func(_, _, _ *quernv1.ClusterNode) {}, "a"},
		"a shared target":       {func(a, b, c *quernv1.ClusterNode) { wrote(a, "b", 9); wrote(b, "b", 10); wrote(c, "b", 9) }, "b"},
		"a target on each node": {func(a, _, c *quernv1.ClusterNode) { wrote(a, "a", 90); wrote(c, "c", 10) }, "c"},
		"the writer fails":      {func(a, _, _ *quernv1.ClusterNode) { wrote(a, "a", 10); a.Backups.Failures = 1 }, "b"},
		"all fail": {func(a, b, c *quernv1.ClusterNode) {
			a.Backups.Failures, b.Backups.Failures, c.Backups.Failures = 2, 2, 1
		}, "c"},
		"no schedule, no answer": {func(a, b, _ *quernv1.ClusterNode) { a.Backups.EverySeconds, b.Backups = 0, nil }, "c"},
		"a node is joining":      {func(a, _, _ *quernv1.ClusterNode) { a.State = "joining" }, "b"},
		"a backup is running":    {func(_, _, c *quernv1.ClusterNode) { c.Backups.Running = true }, ""},
	} {
		var nodes []*quernv1.ClusterNode
		for _, name := range []string{"c", "b", "a"} {
			nodes = append(nodes, &quernv1.ClusterNode{Node: name, State: "ready", Backups: &quernv1.BackupStatus{EverySeconds: 10}})
		}
		c.change(nodes[2], nodes[1], nodes[0])
		if got := whoseTurn(nodes); got != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}

// TestBackupsStayInTheBucket checks that a remote caller can choose only a place inside the node's
// target, and not the server to which the node sends its signed requests.
func TestBackupsStayInTheBucket(t *testing.T) {
	t.Parallel()
	target, err := parseTarget("s3://bucket/shop?endpoint=http://127.0.0.1:1")
	if err != nil {
		t.Fatal(err)
	}
	for name, want := range map[string]string{
		"": "s3://bucket/shop", ".": "s3://bucket/shop", "s3://bucket/shop": "s3://bucket/shop", "s3://bucket/shop/": "s3://bucket/shop",
		"old/one": "s3://bucket/shop/old/one", "s3://bucket/shop/old": "s3://bucket/shop/old",
		"..": "", "a/../../b": "", "/tmp/x": "", "nas:/vol": "", "s3://bucket/shop2": "", "s3://bucket/shop/../x": "", "s3://other/shop": "",
		"s3://bucket/shop/x?endpoint=http://127.0.0.1:2": "", "s3://id:hush@bucket/shop": "",
	} {
		got, err := target.below(name)
		if want == "" && (err == nil || strings.Contains(err.Error(), "hush")) || want != "" && (got.String() != want || got.is(target) != (want == target.String())) {
			t.Errorf("%q: got %v, %v", name, got, err)
		}
	}
}

func TestBadBackupSettings(t *testing.T) {
	t.Parallel()
	const postgres = "postgres://127.0.0.1:1/quern"
	for _, c := range []struct {
		cfg  Config
		want string
	}{
		{Config{Store: StoreMemory, BackupDir: "x", BackupEvery: time.Hour}, "require a durable store"},
		{Config{Store: postgres, BackupDir: "x"}, "need DataDir"},
		{Config{BackupEvery: time.Hour}, "set BackupDir"},
		{Config{BackupKeep: 1}, "set BackupDir"},
		{Config{BackupDir: "x", BackupEvery: time.Millisecond}, "at least 1s"},
		{Config{BackupDir: "x", BackupKeep: -1}, "must not be negative"},
		{Config{BackupDir: "s3://id:hush@bucket"}, "must not contain an access key"},
	} {
		if c.cfg.Store != postgres {
			c.cfg.DataDir = "/data"
		}
		if _, err := OpenIn(t.Context(), c.cfg, Environment{FS: vfs.NewMem()}); !errors.Is(err, ErrConfig) || !strings.Contains(err.Error(), c.want) {
			t.Errorf("want %q: %v", c.want, err)
		}
	}
	if _, err := (Config{Secure: true}).backupTarget("s3://bucket?endpoint=http://nas.invalid"); err == nil || !strings.Contains(err.Error(), "requires TLS") {
		t.Errorf("plain text in secure mode: %v", err)
	}
}

// TestRemedyForFailedBackups checks that the advice for a failed backup fits its cause.
func TestRemedyForFailedBackups(t *testing.T) {
	t.Parallel()
	for why, want := range map[string]string{
		backup.ErrBusy.Error() + " to /backups": "If that process is frozen",
		"backup: /backups is not writable":      "Check the target",
	} {
		found := backupFindings([]*quernv1.ClusterNode{{Backups: &quernv1.BackupStatus{Error: why}}})
		if len(found) != 1 || !strings.Contains(found[0].GetRemedy(), want) {
			t.Errorf("%s: got %v, want %q", why, found, want)
		}
	}
}
