package node

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/localpath"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/embedded"
	"github.com/quern-io/quern/storage/embedded/backup"
	"github.com/quern-io/quern/storage/replicated"
)

const (
	// backupPollTimeout is how long BackupStep waits for a backup to finish before reporting
	// progress. backupIdleTimeout is how long a backup keeps running while no caller polls it.
	backupPollTimeout = time.Second
	backupIdleTimeout = 10 * time.Second
)

// Backup describes a completed backup.
type Backup struct {
	// Path is the backup's directory.
	Path   string
	MadeAt time.Time
	// Bytes is the size of the backup. NewBytes is the size of the data that was not in the
	// previous backup.
	Bytes, NewBytes int64
	// Replica is true if the source of a restore was a cluster node's replica instead of a backup.
	Replica bool
}

// backedUp is a store that Quern can back up.
type backedUp interface {
	storage.Store
	backup.Store
}

// Backup writes a backup of the node's store; see quern.Node.
func (n *Node) Backup(ctx context.Context, dir string) (Backup, error) {
	store, ok := n.store.(backedUp)
	if !ok {
		return Backup{}, n.noBackups()
	}
	return writeBackup(ctx, store, backup.Options{Dir: dir, FS: n.env.FS, Gentle: true}, nil)
}

func writeBackup(ctx context.Context, store backedUp, o backup.Options, progress func(done, total int64)) (Backup, error) {
	if err := localpath.Check(o.Dir); err != nil {
		return Backup{}, fmt.Errorf("%w: %w", ErrConfig, err)
	}
	if progress != nil {
		o.Progress = func(p backup.Progress) { progress(p.Bytes, p.Total) }
	}
	o.Extended = func(ctx context.Context) (bool, error) { return actors.HasCollections(ctx, store) }
	made, added, err := backup.Write(ctx, store, o)
	if err != nil {
		return Backup{}, err
	}
	return Backup{Path: made.Dir, MadeAt: made.MadeAt, Bytes: made.Bytes, NewBytes: added}, nil
}

// noBackups returns the error for a store that Quern cannot back up.
func (n *Node) noBackups() error {
	if n.info.Durable {
		return failure.New(failure.UnknownMethod, "the data is in PostgreSQL: back it up with pg_dump; see quern help backup")
	}
	return failure.New(failure.UnknownMethod, "nothing to back up: the memory store keeps data only while the process runs")
}

// BackupData is like Backup for the data directory of a node that is not running.
func BackupData(ctx context.Context, data, dir string, progress func(done, total int64)) (_ Backup, err error) {
	if f, err := replicated.Inspect(data); err == nil && f.Store == StoreReplicated {
		return Backup{}, fmt.Errorf("%w: %s is one replica of a replicated store and may be missing the latest writes: run quern backup without --data to back up through a running node", ErrConfig, data)
	}
	store, err := embedded.Open(ctx, embedded.Options{Dir: data, BeforeCreate: func() error {
		return fmt.Errorf("%w: %s contains no node data", ErrConfig, data)
	}})
	if errors.Is(err, embedded.ErrLocked) {
		return Backup{}, fmt.Errorf("%w; run quern backup without --data to back up through the node that is using it", err)
	}
	if err != nil {
		return Backup{}, err
	}
	defer func() { err = errors.Join(err, store.Close(context.WithoutCancel(ctx))) }()
	return writeBackup(ctx, store, backup.Options{Dir: dir}, progress)
}

// backups tracks the backups started by remote callers.
type backups struct {
	mu  sync.Mutex
	job *backupJob // the most recent backup
}

// backupJob is a backup that runs in the background while a caller polls it.
type backupJob struct {
	id, dir   string
	cancel    context.CancelFunc
	idleTimer *time.Timer // cancels the backup if no caller polls it
	done      chan struct{}

	mu          sync.Mutex // guards the fields below
	bytes, size int64
	made        Backup
	err         error
}

// BackupStep starts a backup, or reports the progress of one that is running.
func (n *Node) BackupStep(ctx context.Context, in *quernv1.MaintenanceServiceBackupRequest) (*quernv1.MaintenanceServiceBackupResponse, error) {
	store, ok := n.store.(backedUp)
	if !ok {
		return nil, n.noBackups()
	}
	if n.cfg.BackupDir == "" {
		return nil, failure.New(failure.UnknownMethod, "backups are disabled on this node: start it with --backup-dir DIR")
	}
	dir, err := dirBelow(n.cfg.BackupDir, in.GetFolder())
	if err != nil {
		return nil, err
	}
	job, err := n.backups.find(in.GetId(), dir, func() *backupJob { return n.beginBackup(store, dir) }) //nolint:contextcheck // the backup outlives the call
	if err != nil {
		return nil, err
	}
	job.idleTimer.Reset(backupIdleTimeout)
	poll := time.NewTimer(backupPollTimeout)
	defer poll.Stop()
	select {
	case <-job.done:
	case <-poll.C:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	return job.response()
}

// find returns the backup with the given ID. If id is empty, find starts a new backup in dir. If a
// backup is already running in dir, find cancels that backup, which would miss the writes
// acknowledged since it started. The new backup reuses the canceled backup's files.
func (b *backups) find(id, dir string, begin func() *backupJob) (*backupJob, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	running := b.job != nil && !b.job.ended()
	switch {
	case id != "" && (b.job == nil || b.job.id != id):
		return nil, failure.New(failure.ConditionFailed, "that backup is no longer running: run the backup command again to resume it")
	case running && b.job.dir != dir:
		return nil, failure.New(failure.Overloaded, "another backup is already being written to %s", b.job.dir).After(backupIdleTimeout)
	case id == "":
		if running {
			b.job.cancel()
			<-b.job.done
		}
		b.job = begin()
	}
	return b.job, nil
}

// stop cancels the running backup, if any, and waits for it to exit.
func (b *backups) stop() {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.job != nil {
		b.job.cancel()
		<-b.job.done
	}
}

func (n *Node) beginBackup(store backedUp, dir string) *backupJob {
	ctx, cancel := context.WithCancel(context.Background())
	job := &backupJob{id: rand.Text(), dir: dir, cancel: cancel, idleTimer: time.AfterFunc(backupIdleTimeout, cancel), done: make(chan struct{})}
	go func() {
		defer cancel()
		defer close(job.done)
		defer job.idleTimer.Stop()
		made, err := writeBackup(ctx, store, backup.Options{Dir: dir, Gentle: true}, func(done, total int64) {
			job.mu.Lock()
			job.bytes, job.size = done, total
			job.mu.Unlock()
		})
		job.mu.Lock()
		job.made, job.err = made, err
		job.mu.Unlock()
		if err != nil {
			n.cfg.Logger.ErrorContext(ctx, "backup failed", slog.String("dir", dir), slog.Any("err", err))
			return
		}
		n.cfg.Logger.InfoContext(ctx, "backup completed", slog.String("path", made.Path), slog.Int64("bytes", made.Bytes), slog.Int64("new_bytes", made.NewBytes))
	}()
	return job
}

func (j *backupJob) ended() bool {
	select {
	case <-j.done:
		return true
	default:
		return false
	}
}

// response returns the backup's progress, or its error.
func (j *backupJob) response() (*quernv1.MaintenanceServiceBackupResponse, error) {
	ended := j.ended()
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.err != nil {
		reason := failure.StoreUnavailable
		switch {
		case errors.Is(j.err, embedded.ErrDiskFull):
			reason = failure.Overloaded
		case errors.Is(j.err, backup.ErrOther):
			reason = failure.InvalidField
		case errors.Is(j.err, context.Canceled):
			reason = failure.Stopping
		}
		return nil, failure.Wrap(j.err, reason, "%v", j.err)
	}
	if ended {
		j.bytes, j.size = j.made.Bytes, j.made.Bytes
	}
	return &quernv1.MaintenanceServiceBackupResponse{
		Id: j.id, Bytes: uint64(j.bytes), TotalBytes: uint64(j.size), Done: ended, Path: j.made.Path, NewBytes: uint64(j.made.NewBytes),
	}, nil
}

// dirBelow resolves the directory name given by a caller. The directory must be inside base, and
// the path from base must not contain symbolic links.
func dirBelow(base, name string) (string, error) {
	if err := cmp.Or(localpath.Check(base), localpath.Check(name)); err != nil {
		return "", failure.Wrap(err, failure.InvalidField, "%v", err)
	}
	base, err := filepath.Abs(base)
	if err != nil {
		return "", fmt.Errorf("node: --backup-dir: %w", err)
	}
	below := name
	if filepath.IsAbs(name) {
		if below, err = filepath.Rel(base, name); err != nil {
			below = ".."
		}
	}
	below = filepath.Clean(below)
	if !filepath.IsLocal(below) {
		return "", failure.New(failure.InvalidField, "%q is outside %s, this node's backup directory (--backup-dir)", name, base)
	}
	path := base
	for part := range strings.SplitSeq(below, string(filepath.Separator)) {
		path = filepath.Join(path, part)
		info, err := os.Lstat(path)
		switch {
		case errors.Is(err, fs.ErrNotExist):
			return filepath.Join(base, below), nil
		case err != nil:
			return "", failure.Wrap(err, failure.InvalidField, "%v", err)
		case path != base && !info.IsDir():
			return "", failure.New(failure.InvalidField, "%s is a symbolic link or a file: choose a directory inside %s", path, base)
		}
	}
	return path, nil
}
