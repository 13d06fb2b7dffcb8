package quern

import (
	"context"

	"github.com/quern-io/quern/internal/node"
	"github.com/quern-io/quern/internal/node/backups"
)

// Backup describes a backup of a store.
//
// Audience: operators.
type Backup = node.Backup

// RestoreOptions configure how a backup is restored.
//
// Audience: operators.
type RestoreOptions = node.RestoreOptions

// RestoreHistory describes what a restore has done with the log of a continuous backup.
//
// Audience: operators.
type RestoreHistory = backups.History

// RestorePeriod is a range of times that can be restored, including both ends.
//
// Audience: operators.
type RestorePeriod = backups.Period

// Backup writes a backup of the node's store to a new subdirectory of dir while the node keeps
// serving. The backup is a consistent snapshot as of one moment, and contains every write that
// was acknowledged before the call. Table files that are already in the previous backup
// in dir are hard-linked instead of copied. An interrupted backup cannot be restored, but the next
// backup continues where the interrupted one stopped.
//
// Instead of a directory, dir can be the URL s3://BUCKET/PREFIX, as in Config.BackupDir. Backup
// then uploads only the files that the bucket lacks. Backup fails while the node is writing another
// backup, such as a scheduled one.
//
// If the store is PostgreSQL, Backup keeps a copy of the whole store in Config.DataDir.
//
// Audience: operators.
func (n *Node) Backup(ctx context.Context, dir string) (Backup, error) {
	return n.engine.Backup(ctx, dir)
}

// BackupData is like [Node.Backup], for the data directory of a node that is not running. If the
// callback progress is not nil, it is called periodically with the number of bytes written so far
// and the total.
//
// Audience: operators.
func BackupData(ctx context.Context, data, dir string, progress func(done, total int64)) (Backup, error) {
	made, err := backups.WriteOffline(ctx, data, dir, progress)
	return Backup(made.InUTC()), err
}

// RestoreData creates a data directory at the path data by restoring a backup. The second argument
// is the path or the s3:// URL of either one backup or a directory of backups, of which the newest
// is used. RestoreData verifies the whole backup and reports any damaged files. The data directory
// must be empty or not exist.
//
// If the backups were written with Config.BackupContinuous, RestoreData replays their log up to
// RestoreOptions.At. If it cannot reach that time, its error names the last time that it can reach.
//
// The restored store's epochs, and therefore its fencing tokens and versions, are higher than any
// that the lost store could have reached. To ensure that the epochs are higher, RestoreData waits
// 3 s and relies on the system clock, as docs/reference/backup.md describes. Messages and reminders stay
// paused until [Node.ResumeGrains] is called.
//
// With RestoreOptions.Damaged, from can also be the data directory of a stopped node. RestoreData then
// saves everything readable into the new directory, and reports what is lost.
//
// To recover a cluster that has lost the majority of its replicas, set both path arguments to the
// data directory of a surviving node. RestoreData then starts a new store from that node's
// replica, which may lack the most recently acknowledged writes.
//
// Audience: operators.
func RestoreData(ctx context.Context, from, data string, o RestoreOptions) (Backup, error) {
	return node.RestoreData(ctx, from, data, o)
}

// RestorePostgres is like [RestoreData], but creates a PostgreSQL store at the URL store. The backup
// may be of any kind of store. If others is not empty, it maps the names of further servers to their
// URLs, and the shards are divided evenly among all servers. No server may have Quern's tables yet.
// A dry run checks only the backup. After a restore, the cluster's keys in Consul must be deleted.
// RestorePostgres needs space for the backup in the directory that [os.TempDir] returns.
//
// Audience: operators.
func RestorePostgres(ctx context.Context, from, store string, others map[string]string, o RestoreOptions) (Backup, error) {
	found, err := backups.RestorePostgres(ctx, from, store, others, backups.RestoreOptions(o))
	return Backup(found.InUTC()), err
}

// RestoredPostgres prepares a PostgreSQL store for use after the database was restored with psql
// or another tool. RestoredPostgres checks the tables and, like [RestoreData], raises the epochs
// and pauses messages and reminders. No node may be using the store. RestoredPostgres returns the
// number of records in the store.
//
// Audience: operators.
func RestoredPostgres(ctx context.Context, store string) (records int64, err error) {
	return backups.RestoredPostgres(ctx, store)
}
