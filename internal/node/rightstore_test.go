package node_test

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/internal/node"
	"github.com/quern-io/quern/storage/embedded"
)

// starter starts and stops nodes on one file system.
type starter struct {
	*testing.T

	fs vfs.FS
}

// run starts a node, writes a backup to each of the targets, and stops the node.
func (s starter) run(cfg node.Config, targets ...string) error {
	cfg.Shards, cfg.MinFreeBytes = 1, -1
	n, err := node.OpenIn(s.Context(), cfg, node.Environment{FS: s.fs})
	if err != nil {
		return err
	}
	for _, target := range targets {
		_, failed := n.Backup(s.Context(), target)
		err = errors.Join(err, failed)
	}
	return errors.Join(err, n.Close(s.Context()))
}

func (s starter) starts(cfg node.Config, targets ...string) {
	s.Helper()
	if err := s.run(cfg, targets...); err != nil {
		s.Fatal(err)
	}
}

func (s starter) refuses(cfg node.Config, says string) {
	s.Helper()
	if err := s.run(cfg); err == nil || !strings.Contains(err.Error(), says) {
		s.Errorf("got %v, want %q", err, says)
	}
}

func TestNoNewStoreBesideBackups(t *testing.T) {
	t.Parallel()
	for _, target := range []string{"/backups", "/backups/before-upgrade"} {
		s := starter{t, vfs.NewMem()}
		s.starts(node.Config{DataDir: "/data"}, target)
		s.refuses(node.Config{DataDir: "/unmounted", BackupDir: "/backups"}, "is a backup of an existing one")
		if _, err := s.fs.Stat("/unmounted"); err == nil {
			t.Error("the refused node has left a directory")
		}
		s.starts(node.Config{DataDir: "/data", BackupDir: "/backups"})
		s.starts(node.Config{DataDir: "/afresh", BackupDir: "/other"})
		if _, err := node.RestoreDataIn(t.Context(), s.fs, target, "/restored", node.RestoreOptions{}); err != nil {
			t.Fatal(err)
		}
		s.starts(node.Config{DataDir: "/restored", BackupDir: "/backups"})
	}
}

func TestOnlyANewStoreNeedsItsTarget(t *testing.T) {
	t.Parallel()
	s := starter{t, vfs.NewMem()}
	s.starts(node.Config{DataDir: "/data"})
	const unreadable = "/data/FORMAT"
	s.refuses(node.Config{DataDir: "/new", BackupDir: unreadable}, "cannot be read")
	s.starts(node.Config{DataDir: "/data", BackupDir: unreadable})
}

func TestDirectoryRemembersItsSortOfStore(t *testing.T) {
	t.Parallel()
	s := starter{t, vfs.NewMem()}
	s.starts(node.Config{DataDir: "/embedded"}, "/backups")
	for _, store := range []string{node.StoreMemory, "postgres://127.0.0.1:1/quern"} {
		s.refuses(node.Config{DataDir: "/embedded", Store: store}, "holds an embedded or a replicated store")
	}

	if err := errors.Join(embedded.ReserveMirror(s.fs, "/postgres"), embedded.DropMirror(s.fs, "/postgres")); err != nil {
		t.Fatal(err)
	}
	for _, store := range []string{"", node.StoreMemory} {
		s.refuses(node.Config{DataDir: "/postgres", Store: store}, "belongs to a node on PostgreSQL")
	}
	if _, err := node.RestoreDataIn(t.Context(), s.fs, "/backups", "/postgres", node.RestoreOptions{}); err != nil {
		t.Fatal(err)
	}
	s.starts(node.Config{DataDir: "/postgres"})
}

func TestUnexpandedSettings(t *testing.T) {
	t.Parallel()
	s := starter{t, vfs.NewMem()}
	for _, cfg := range []node.Config{
		{DataDir: "${VOLUME}/a"},
		{DataDir: "~/a"},
		{DataDir: "/a", BackupDir: "/mnt/$BACKUPS"},
		{DataDir: "/a", BackupDir: "s3://bucket/{{.Env}}"},
		{DataDir: "/a", Node: "$(POD_NAME)"},
		{DataDir: "/a", Zone: "${ZONE}"},
		{DataDir: "/a", Advertise: "$(POD_IP):7411"},
	} {
		s.refuses(cfg, "was not expanded")
	}
	literal := filepath.Join(t.TempDir(), "${VOLUME}")
	if err := os.Mkdir(literal, 0o750); err != nil {
		t.Fatal(err)
	}
	s.starts(node.Config{DataDir: filepath.Join(literal, "a")})
}
