package backups

import (
	"strings"
	"testing"
	"time"

	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage/embedded/backup"
)

// TestBackupBeginsAnew checks that a new request restarts a running backup. If the running backup
// continued instead, it would miss the writes acknowledged since it started.
func TestBackupBeginsAnew(t *testing.T) {
	t.Parallel()
	begin := func() *backupJob {
		done := make(chan struct{})
		return &backupJob{dir: "backups", done: done, cancel: func() { close(done) }}
	}
	var all Service
	first, _ := all.find("", "backups", begin)
	if second, err := all.find("", "backups", begin); err != nil || second == first || !first.ended() {
		t.Errorf("it goes on with the first one, or beside it: %v", err)
	}
}

// TestBackupFromTheFuture checks that a backup that was made with a wrong clock is not taken for a
// recent one.
func TestBackupFromTheFuture(t *testing.T) {
	t.Parallel()
	s := New(Config{Target: Target{dir: "/backups"}})
	s.state.last = &backup.Backup{Dir: "/backups/x", StartedAt: time.Now().Add(24 * time.Hour)}
	if status := s.Status(); status.GetLast() != "" {
		t.Error(status)
	}
}

func TestWhoseTurn(t *testing.T) {
	t.Parallel()
	wrote := func(n *quernv1.ClusterNode, by string, age float64) {
		n.Backups.Last = "x"
		n.Backups.WrittenBy = by
		n.Backups.AgeSeconds = age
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
			a.Backups.Failures = 2
			b.Backups.Failures = 2
			c.Backups.Failures = 1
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
	target, err := parseTarget("s3://bucket/shop?endpoint=http://127.0.0.1:1", false)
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
