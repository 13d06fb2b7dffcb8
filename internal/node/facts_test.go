package node_test

import (
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/internal/node"
	"github.com/quern-io/quern/internal/security/access"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage/embedded"
	"github.com/quern-io/quern/storage/postgres"
)

// A node finds this method by a type assertion, so a renamed method would silence a finding.
var _ = []interface{ Usable() bool }{(*embedded.Store)(nil), (*postgres.Store)(nil), (*postgres.Spread)(nil)}

// tightFS is a file system with one gigabyte of free space.
type tightFS struct{ vfs.FS }

func (tightFS) GetDiskUsage(string) (vfs.DiskUsage, error) {
	return vfs.DiskUsage{AvailBytes: 1e9, UsedBytes: 9e9, TotalBytes: 10e9}, nil
}

// TestFindingsComeFromTheComponents checks that a node asks its store and its access file for their problems.
func TestFindingsComeFromTheComponents(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "access.yaml")
	policy := "enforce: true\nusers:\n  ann:\n    secrets: [" + access.Digest("a") + "]\n    until: 2020-12-31\n    rights: [operate]\n"
	if err := os.WriteFile(file, []byte(policy), 0o600); err != nil {
		t.Fatal(err)
	}
	cfg := node.Config{DataDir: "/data", Shards: 1, MinFreeBytes: 1e8, Access: file, Logger: slog.New(slog.DiscardHandler)}
	n, err := node.OpenIn(t.Context(), cfg, node.Environment{FS: tightFS{vfs.NewMem()}})
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close(t.Context())
	activity, err := n.Activity(t.Context(), nil)
	if err != nil {
		t.Fatal(err)
	}
	for text, want := range map[string]bool{"after another 0.9 GB": true, "access for ann has expired": true, "unreachable": false} {
		found := slices.ContainsFunc(activity.GetFindings(), func(f *quernv1.Finding) bool { return strings.Contains(f.GetWhat(), text) })
		if found != want {
			t.Errorf("a finding has %q: %t; the findings are %v", text, found, activity.GetFindings())
		}
	}
}
