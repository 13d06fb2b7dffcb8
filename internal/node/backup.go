package node

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/node/replica"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/embedded"
	"github.com/quern-io/quern/storage/embedded/backup"
)

const (
	// backupPollTimeout is how long BackupStep waits for a backup to finish before reporting
	// progress. backupIdleTimeout is how long a backup keeps running while no caller polls it.
	backupPollTimeout = time.Second
	backupIdleTimeout = 10 * time.Second
)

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
}

// backedUp is a store that Quern can back up.
type backedUp interface {
	storage.Store
	backup.Store
}

// mirrored is a store that is backed up through a copy in the node's data directory.
type mirrored struct {
	storage.Cutter

	options embedded.Options
}

// Snapshot implements backup.Store.
func (m mirrored) Snapshot(ctx context.Context) (*embedded.Snapshot, error) {
	return embedded.Mirror(ctx, m.Cutter, m.options)
}

// backedUp returns the node's store in the form that a backup needs.
func (n *Node) backedUp() (backedUp, error) {
	switch store := n.store.(type) {
	case backedUp:
		return store, nil
	case storage.Cutter:
		if n.cfg.DataDir == "" {
			return nil, failure.New(failure.UnknownMethod, "%v", errNoMirror)
		}
		return mirrored{store, embedded.Options{Dir: n.cfg.DataDir, FS: n.env.FS, MinFreeBytes: n.cfg.MinFreeBytes, Logger: n.cfg.Logger.With(slog.String("store", "backup mirror"))}}, nil
	default:
		return nil, failure.New(failure.UnknownMethod, "nothing to back up: the memory store keeps data only while the process runs")
	}
}

var errNoMirror = errors.New("backups of a PostgreSQL store need DataDir, in which the node keeps a copy of the data")

// Backup writes a backup of the node's store; see quern.Node.
func (n *Node) Backup(ctx context.Context, dir string) (Backup, error) {
	store, err := n.backedUp()
	if err != nil {
		return Backup{}, err
	}
	target, err := n.cfg.backupTarget(dir)
	if err != nil {
		return Backup{}, fmt.Errorf("%w: %w", ErrConfig, err)
	}
	return n.backUp(ctx, store, target, false, nil)
}

// backUp writes a backup of the running node. If the target is the node's own, backUp records the
// result and, after a success, deletes the backups that are no longer needed.
func (n *Node) backUp(ctx context.Context, store backedUp, target backupTarget, scheduled bool, progress func(done, total int64)) (_ Backup, err error) {
	state, own := &n.backups.state, target.is(n.backups.target)
	if own {
		state.update(func() { state.running++ })
		defer func() {
			if err != nil && ctx.Err() == nil {
				n.backupFailed(err)
			}
			state.update(func() { state.running-- })
		}()
	}
	o, release, err := n.backupOptions(target)
	if err != nil {
		return Backup{}, err
	}
	defer release()
	o.TakeOver = !scheduled
	made, added, err := writeBackup(ctx, store, o, progress)
	if err != nil {
		return Backup{}, err
	}
	if own {
		state.update(func() { state.last, state.err, state.failures = made, nil, 0 })
		n.pruneBackups(ctx, o)
	}
	return describeBackup(made, added), nil
}

// pruneBackups deletes old backups from the node's own target. A failure does not fail the backup.
func (n *Node) pruneBackups(ctx context.Context, o backup.Options) {
	deleted, err := backup.Prune(ctx, n.info, o, n.cfg.BackupKeep)
	if deleted > 0 {
		n.cfg.Logger.InfoContext(ctx, "old backups deleted", slog.String("dir", n.backups.target.String()), slog.Int("backups", deleted))
	}
	if ctx.Err() != nil {
		return
	}
	if err != nil {
		n.cfg.Logger.ErrorContext(ctx, "deleting old backups failed", slog.String("dir", n.backups.target.String()), slog.Any("err", err))
		err = fmt.Errorf("old backups are not deleted: %w", err)
	}
	n.backups.state.update(func() { n.backups.state.pruneErr = err })
}

// backupOptions returns the options with which the node reads or writes a target. The caller must
// call release when it has finished with them.
func (n *Node) backupOptions(target backupTarget) (o backup.Options, release func(), err error) {
	o = backup.Options{FS: n.env.FS, Gentle: true, Node: n.cfg.Node}
	if o.Source, err = n.backupSource(); err != nil {
		return o, nil, err
	}
	release, err = target.open(&o)
	return o, release, err
}

// backupSource returns backup.Options.Source for the node's store.
func (n *Node) backupSource() (string, error) {
	if n.cfg.postgres() {
		return "postgres:" + string(n.postgresSource()), nil
	}
	b := &n.backups
	b.sourceMu.Lock()
	defer b.sourceMu.Unlock()
	var err error
	if b.source == "" && n.cfg.Store == StoreEmbedded && n.env.Store == nil {
		b.source, err = backup.SourceOf(n.env.FS, n.cfg.DataDir)
	}
	return b.source, err
}

func writeBackup(ctx context.Context, store backedUp, o backup.Options, progress func(done, total int64)) (_ *backup.Backup, added int64, _ error) {
	if progress != nil {
		o.Progress = func(p backup.Progress) { progress(p.Bytes, p.Total) }
	}
	o.Extended = func(ctx context.Context, of *embedded.Snapshot) (bool, error) {
		if of.Mirror != nil {
			return actors.HasCollections(ctx, of.Mirror)
		}
		return actors.HasCollections(ctx, store)
	}
	return backup.Write(ctx, store, o)
}

func describeBackup(b *backup.Backup, added int64) Backup {
	return Backup{Path: b.Dir, MadeAt: b.MadeAt, Bytes: b.Bytes, NewBytes: added}
}

// BackupData is like Backup for the data directory of a node that is not running.
func BackupData(ctx context.Context, data, dir string, progress func(done, total int64)) (_ Backup, err error) {
	if _, ok := replica.Holds(vfs.Default, data); ok {
		return Backup{}, fmt.Errorf("%w: %s is one replica of a replicated store and may be missing the latest writes: run quern backup without --data to back up through a running node", ErrConfig, data)
	}
	target, err := parseTarget(dir)
	if err != nil {
		return Backup{}, fmt.Errorf("%w: %w", ErrConfig, err)
	}
	o := backup.Options{TakeOver: true}
	release, err := target.open(&o)
	if err != nil {
		return Backup{}, fmt.Errorf("%w: %w", ErrConfig, err)
	}
	defer release()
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
	if o.Source, err = backup.SourceOf(vfs.Default, data); err != nil {
		return Backup{}, err
	}
	made, added, err := writeBackup(ctx, store, o, progress)
	if err != nil {
		return Backup{}, err
	}
	return describeBackup(made, added), nil
}

// backups tracks the backups started by remote callers and by the schedule.
type backups struct {
	target backupTarget // Config.BackupDir
	state  backupState

	unschedule  func()        // nil until the schedule has started
	unscheduled chan struct{} // closed when the schedule has exited

	sourceMu sync.Mutex
	source   string // see backupSource

	mu  sync.Mutex
	job *backupJob // the most recent backup
}

// backupJob is a backup that runs in the background, on the schedule or while a caller polls it.
type backupJob struct {
	id, dir   string
	cancel    context.CancelFunc
	idleTimer *time.Timer // cancels the backup if no caller polls it; stopped for a scheduled backup
	done      chan struct{}

	mu          sync.Mutex // guards the fields below
	bytes, size int64
	made        Backup
	err         error
}

// BackupStep starts a backup, or reports the progress of one that is running.
func (n *Node) BackupStep(ctx context.Context, in *quernv1.MaintenanceServiceBackupRequest) (*quernv1.MaintenanceServiceBackupResponse, error) {
	store, err := n.backedUp()
	if err != nil {
		return nil, err
	}
	if n.cfg.BackupDir == "" {
		return nil, failure.New(failure.UnknownMethod, "backups are disabled on this node: start it with --backup-dir DIR")
	}
	target, err := n.backups.target.below(in.GetFolder())
	if err != nil {
		return nil, err
	}
	job, err := n.backups.find(in.GetId(), target.String(), func() *backupJob { return n.beginBackup(context.Background(), store, target, false) })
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

// ifIdle starts a backup, unless one is running or ctx is done. In those cases it returns nil.
func (b *backups) ifIdle(ctx context.Context, begin func() *backupJob) *backupJob {
	b.mu.Lock()
	defer b.mu.Unlock()
	if ctx.Err() != nil || b.job != nil && !b.job.ended() {
		return nil
	}
	b.job = begin()
	return b.job
}

// stopSchedule cancels the schedule and its backup. It does not wait for them, because a file system
// that hangs must not delay the handover of shards.
func (b *backups) stopSchedule() {
	if b.unschedule != nil {
		b.unschedule()
	}
}

// stop cancels the running backup, if any, and waits for it to exit. It waits for the schedule only
// until ctx is done, because a schedule that is stuck in reading its target no longer uses the store.
func (b *backups) stop(ctx context.Context) {
	if b.unschedule != nil {
		select {
		case <-b.unscheduled:
		case <-ctx.Done():
		}
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.job != nil {
		b.job.cancel()
		<-b.job.done
	}
}

func (n *Node) beginBackup(ctx context.Context, store backedUp, target backupTarget, scheduled bool) *backupJob {
	ctx, cancel := context.WithCancel(ctx)
	dir := target.String()
	job := &backupJob{id: rand.Text(), dir: dir, cancel: cancel, idleTimer: time.AfterFunc(backupIdleTimeout, cancel), done: make(chan struct{})}
	if scheduled {
		job.idleTimer.Stop()
	}
	go func() {
		defer cancel()
		defer close(job.done)
		defer job.idleTimer.Stop()
		made, err := n.backUp(ctx, store, target, scheduled, func(done, total int64) {
			job.mu.Lock()
			job.bytes, job.size = done, total
			job.mu.Unlock()
		})
		job.mu.Lock()
		job.made, job.err = made, err
		job.mu.Unlock()
		switch {
		case err == nil:
			n.cfg.Logger.InfoContext(ctx, "backup completed", slog.String("path", made.Path), slog.Int64("bytes", made.Bytes), slog.Int64("new_bytes", made.NewBytes))
		case scheduled && ctx.Err() != nil:
			n.cfg.Logger.InfoContext(ctx, "scheduled backup interrupted", slog.String("dir", dir))
		default:
			n.cfg.Logger.ErrorContext(ctx, "backup failed", slog.String("dir", dir), slog.Any("err", err))
		}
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
