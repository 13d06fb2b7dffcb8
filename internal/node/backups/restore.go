package backups

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/internal/clock"
	"github.com/quern-io/quern/internal/localpath"
	"github.com/quern-io/quern/internal/node/replica"
	"github.com/quern-io/quern/internal/s3"
	"github.com/quern-io/quern/internal/wire"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/embedded"
	"github.com/quern-io/quern/storage/embedded/backup"
	"github.com/quern-io/quern/storage/postgres"
	"github.com/quern-io/quern/storage/replicated"
)

// RestoreOptions mirrors node.RestoreOptions, which documents the fields.
type RestoreOptions struct {
	DryRun   bool
	Damaged  func(error)
	Progress func(what string, done, total int64)
}

// Restore restores a backup into a data directory in fsys; see quern.RestoreData.
func Restore(ctx context.Context, fsys vfs.FS, from, data string, o RestoreOptions) (Info, error) {
	if localpath.IsBucket(from) {
		return restoreFromBucket(ctx, fsys, from, data, o)
	}
	if former, ok := replica.Holds(fsys, from); ok {
		return recoverReplica(ctx, fsys, from, data, former, o.DryRun)
	}
	b, err := backup.Find(fsys, from)
	if b == nil {
		return Info{}, err
	}
	if err == nil { // a restore links tables without reading them
		err = b.Check(ctx, o.progress("check"))
	}
	if err == nil && !o.DryRun {
		return describe(b, 0), b.Restore(ctx, data, o.progress("restore"), reviveIn(fsys, data))
	}
	return describe(b, 0), salvage(ctx, fsys, b, data, o, err)
}

// restoreFromBucket restores the backup at an s3:// URL, or the newest backup below it. The files
// are verified while they are downloaded.
func restoreFromBucket(ctx context.Context, fsys vfs.FS, from, data string, o RestoreOptions) (Info, error) {
	at, err := s3.Parse(from)
	if err != nil {
		return Info{}, fmt.Errorf("%w: %w", ErrConfig, err)
	}
	name := ""
	if parent, last := at.Split(); backup.IsBucketName(strings.TrimSuffix(last, backup.ManifestSuffix)) {
		at, name = parent, strings.TrimSuffix(last, backup.ManifestSuffix)
	}
	bucket, err := s3.Open(at, nil)
	if err != nil {
		return Info{}, fmt.Errorf("%w: %w", ErrConfig, err)
	}
	defer bucket.Close()
	b, err := backup.FindIn(ctx, fsys, bucket, name)
	switch {
	case b == nil:
		return Info{}, err
	case err != nil:
	case o.DryRun:
		err = b.Check(ctx, o.progress("check"))
	default:
		err = b.Restore(ctx, data, o.progress("restore"), reviveIn(fsys, data))
	}
	return describe(b, 0), salvage(ctx, fsys, b, data, o, err)
}

// salvage restores the readable records of a backup if the given error means that the backup is
// damaged and the options ask for it. Otherwise it returns the error.
func salvage(ctx context.Context, fsys vfs.FS, b *backup.Backup, data string, o RestoreOptions, err error) error {
	switch {
	case !errors.Is(err, backup.ErrDamaged):
		return err
	case o.DryRun || o.Damaged == nil:
		return fmt.Errorf("%w; use another backup, or restore the undamaged parts with quern restore --skip-damaged", err)
	}
	o.Damaged(err)
	return b.Salvage(ctx, data, o.Damaged, reviveIn(fsys, data))
}

func (o RestoreOptions) progress(what string) func(backup.Progress) {
	return func(p backup.Progress) {
		if o.Progress != nil {
			o.Progress(what, p.Bytes, p.Total)
		}
	}
}

// recoverReplica creates a new store from a single replica after the majority of replicas has been
// lost. former is the ID of the old store.
func recoverReplica(ctx context.Context, fsys vfs.FS, from, data string, former [16]byte, dryRun bool) (Info, error) {
	found := Info{Path: from, MadeAt: time.Now(), Replica: true}
	if !sameDir(from, data) {
		return found, fmt.Errorf("%w: %s is a replica of a replicated store, which can only be restored in place: pass the same directory as --data (to keep the original, work on a copy)", ErrConfig, from)
	}
	if dryRun {
		return found, replicated.Check(ctx, replicated.Options{Dir: from, FS: fsys})
	}
	s, err := replica.Recover(ctx, fsys, from, wire.SuccessorID(former))
	if err != nil {
		return found, err
	}
	return found, errors.Join(revive(ctx, s), s.Close(context.WithoutCancel(ctx)))
}

// sameDir reports whether two paths refer to the same directory.
func sameDir(a, b string) bool {
	one, errA := os.Stat(a)
	other, errB := os.Stat(b)
	return a == b || (errA == nil && errB == nil && os.SameFile(one, other))
}

// reviveIn returns a function like revive that also marks a data directory as restored.
func reviveIn(fsys vfs.FS, data string) func(context.Context, storage.Store) error {
	return func(ctx context.Context, s storage.Store) error {
		if err := revive(ctx, s); err != nil {
			return err
		}
		return replica.MarkRestored(fsys, data)
	}
}

// revive prepares a restored store for use, and blocks until a node can safely open the store.
func revive(ctx context.Context, s storage.Store) error {
	if err := actors.Revive(ctx, s, clock.TimeOfDay(time.Now())); err != nil {
		return err
	}
	delay := time.NewTimer(actors.ReviveDelay)
	defer delay.Stop()
	select {
	case <-delay.C:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// RestoredPostgres prepares a schema that PostgreSQL's own tools have restored; see
// quern.RestoredPostgres.
func RestoredPostgres(ctx context.Context, url string) (records int64, err error) {
	s, err := postgres.Open(ctx, postgres.Options{URL: url, Lone: true, BeforeCreate: func() error {
		return fmt.Errorf("%w: the database has no Quern tables: restore them with psql first", ErrConfig)
	}})
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, s.Close(context.WithoutCancel(ctx))) }()
	if records, err = s.Check(ctx); err != nil {
		return 0, err
	}
	if err := revive(ctx, s); err != nil {
		return 0, err
	}
	return records, s.Renew(ctx)
}

// RestorePostgres restores a backup to empty PostgreSQL servers; see quern.RestorePostgres. The backup
// is first restored to a temporary data directory.
func RestorePostgres(ctx context.Context, from, store string, others map[string]string, o RestoreOptions) (_ Info, err error) {
	if o.DryRun {
		return Restore(ctx, vfs.Default, from, "", o)
	}
	var servers []postgres.Server
	for _, name := range slices.Sorted(maps.Keys(others)) {
		servers = append(servers, postgres.Server{Name: name, URL: others[name]})
	}
	restorer, err := postgres.NewRestorer(ctx, store, servers)
	if err != nil {
		return Info{}, err
	}
	defer restorer.Close(context.WithoutCancel(ctx))
	data, err := os.MkdirTemp("", "quern-restore-")
	if err != nil {
		return Info{}, fmt.Errorf("node: %w", err)
	}
	defer func() { err = errors.Join(err, os.RemoveAll(data)) }()
	b, err := Restore(ctx, vfs.Default, from, data, o)
	if err != nil {
		return b, err
	}
	restored, err := embedded.Open(ctx, embedded.Options{Dir: data})
	if err != nil {
		return b, err
	}
	defer func() { err = errors.Join(err, restored.Close(context.WithoutCancel(ctx))) }()
	progress, all := o.progress("load"), int64(restored.Info().Shards)
	return b, restorer.Load(ctx, restored, func(shards uint32) {
		progress(backup.Progress{Bytes: b.Bytes * int64(shards) / all, Total: b.Bytes})
	})
}
