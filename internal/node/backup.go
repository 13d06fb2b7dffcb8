package node

import (
	"context"
	"fmt"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/internal/node/backups"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage/embedded/backup"
)

// Package quern has aliases for the next two types, so their import path belongs to the released API.

// Backup describes a completed backup.
type Backup struct {
	// Path is the backup's directory, or its URL if it is in a bucket.
	Path   string
	MadeAt time.Time
	// Bytes is the size of the backup. NewBytes is the size of the data that was not in the
	// previous backup.
	Bytes, NewBytes int64
	// Replica is true if the source of a restore was a cluster node's replica instead of a backup.
	Replica bool
	// History is nil, except after a restore to a time or from the target of a continuous backup.
	History *backups.History
	// Salvaged is true if a restore has saved the readable parts of a data directory. MadeAt is then the time of
	// the last commit that it has found, and Bytes is the size of the records.
	Salvaged bool
}

// RestoreOptions holds the options of quern.RestoreData.
type RestoreOptions struct {
	// DryRun checks the backup without restoring it.
	DryRun bool
	// Damaged, if not nil, is called for each damaged part of the backup, and the undamaged parts
	// are restored. Further calls describe the records that are then missing or may be out of date. With
	// Damaged, the source can also be the data directory of a stopped node.
	Damaged func(error)
	// Progress, if not nil, is called repeatedly, first while the backup is checked and then while
	// the backup is restored. It counts bytes, except that "check log" and "replay log" count segments,
	// and "save" counts shards.
	Progress func(what string, done, total int64)
	// At is the time to restore, which needs a continuous backup. By default a restore goes to the latest
	// time, or to the time of the backup if it is given one specific backup.
	At time.Time
	// Follow, if not nil, makes a restore to one PostgreSQL server keep applying the continuous backup of a running
	// store, until that store is read-only. The store must still be writable when the restore begins. No node can open
	// the copy before the end. Follow is called repeatedly with the time of the latest commit that has been read, and
	// with its age, which is 0 if the log has no later one.
	Follow func(reached time.Time, lag time.Duration)
}

// newBackups returns the service that backs up the node's store, which must be open.
func (n *Node) newBackups() *backups.Service {
	return backups.New(backups.Config{
		Policy: n.cfg.backupPolicy(), Target: n.backupTarget, Secure: n.cfg.Secure,
		Store: n.store, Source: n.backupSource, FS: n.env.FS, DataDir: n.cfg.DataDir, MinFreeBytes: n.cfg.MinFreeBytes,
		Node: n.cfg.Node, Clustered: n.member != nil, Logger: n.cfg.Logger, Metrics: n.cfg.Metrics,
		Nodes: func(ctx context.Context) []*quernv1.ClusterNode { return n.status(ctx).GetNodes() },
	})
}

// Backup writes a backup of the node's store; see quern.Node.
func (n *Node) Backup(ctx context.Context, dir string) (Backup, error) {
	made, err := n.backups.Write(ctx, dir)
	return Backup(made.InUTC()), err
}

// BackupStep starts a backup, or reports the progress of one that is running.
func (n *Node) BackupStep(ctx context.Context, in *quernv1.MaintenanceServiceBackupRequest) (*quernv1.MaintenanceServiceBackupResponse, error) {
	return n.backups.Poll(ctx, in)
}

// backupSource returns backup.Options.Source for the node's store.
func (n *Node) backupSource() (_ string, err error) {
	switch {
	case n.cfg.postgres():
		return "postgres:" + string(n.postgresSource()), nil
	case n.Replica() != nil:
		return fmt.Sprintf("%016x", n.member.record().Founders[0]), nil
	}
	n.sourceMu.Lock()
	defer n.sourceMu.Unlock()
	if n.source == "" && n.cfg.Store == StoreEmbedded && n.env.Store == nil {
		n.source, err = backup.SourceOf(n.env.FS, n.cfg.DataDir)
	}
	return n.source, err
}

// RestoreData restores a backup into a data directory; see quern.RestoreData.
func RestoreData(ctx context.Context, from, data string, o RestoreOptions) (Backup, error) {
	return RestoreDataIn(ctx, vfs.Default, from, data, o)
}

// RestoreDataIn is like [RestoreData] for directories in the file system fsys.
func RestoreDataIn(ctx context.Context, fsys vfs.FS, from, data string, o RestoreOptions) (Backup, error) {
	found, err := backups.Restore(ctx, fsys, from, data, backups.RestoreOptions(o))
	return Backup(found.InUTC()), err
}
