package backups

import (
	"context"
	"crypto/rand"
	"errors"
	"log/slog"
	"sync"
	"time"

	"github.com/quern-io/quern/failure"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage/embedded"
	"github.com/quern-io/quern/storage/embedded/backup"
)

const (
	// pollTimeout is how long Poll waits for a backup to finish before reporting
	// progress. idleTimeout is how long a backup keeps running while no caller polls it.
	pollTimeout = time.Second
	idleTimeout = 10 * time.Second
)

// backupJob is a backup that runs in the background, on the schedule or while a caller polls it.
type backupJob struct {
	id, dir   string
	cancel    context.CancelFunc
	idleTimer *time.Timer // cancels the backup if no caller polls it; stopped for a scheduled backup
	done      chan struct{}

	mu          sync.Mutex // guards the fields below
	bytes, size int64
	made        Info
	err         error
}

// Poll starts a backup, or reports the progress of one that is running.
func (s *Service) Poll(ctx context.Context, in *quernv1.MaintenanceServiceBackupRequest) (*quernv1.MaintenanceServiceBackupResponse, error) {
	store, err := s.backedUp()
	if err != nil {
		return nil, err
	}
	if s.cfg.Target == (Target{}) {
		return nil, failure.New(failure.UnknownMethod, "backups are disabled on this node: start it with --backup-dir DIR")
	}
	target, err := s.cfg.Target.below(in.GetFolder())
	if err != nil {
		return nil, err
	}
	job, err := s.find(in.GetId(), target.String(), func() *backupJob { return s.begin(context.Background(), store, target, false) })
	if err != nil {
		return nil, err
	}
	job.idleTimer.Reset(idleTimeout)
	poll := time.NewTimer(pollTimeout)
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
func (s *Service) find(id, dir string, begin func() *backupJob) (*backupJob, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	running := s.job != nil && !s.job.ended()
	switch {
	case id != "" && (s.job == nil || s.job.id != id):
		return nil, failure.New(failure.ConditionFailed, "that backup is no longer running: run the backup command again to resume it")
	case running && s.job.dir != dir:
		return nil, failure.New(failure.Overloaded, "another backup is already being written to %s", s.job.dir).After(idleTimeout)
	case id == "":
		if running {
			s.job.cancel()
			<-s.job.done
		}
		s.job = begin()
	}
	return s.job, nil
}

// ifIdle starts a backup, unless one is running or ctx is done. In those cases it returns nil.
func (s *Service) ifIdle(ctx context.Context, begin func() *backupJob) *backupJob {
	s.mu.Lock()
	defer s.mu.Unlock()
	if ctx.Err() != nil || (s.job != nil && !s.job.ended()) {
		return nil
	}
	s.job = begin()
	return s.job
}

// StopSchedule cancels the schedule and its backup. It does not wait for them, because a file system
// that hangs must not delay the handover of shards.
func (s *Service) StopSchedule() {
	if s.unschedule != nil {
		s.unschedule()
	}
}

// Stop must follow StopSchedule. It cancels the running backup and waits for it to exit. It waits
// for the schedule only until ctx is done, because a schedule that is stuck in reading its target no
// longer uses the store.
func (s *Service) Stop(ctx context.Context) {
	if s.unschedule != nil {
		select {
		case <-s.unscheduled:
		case <-ctx.Done():
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.job != nil {
		s.job.cancel()
		<-s.job.done
	}
}

func (s *Service) begin(ctx context.Context, store backedUp, target Target, scheduled bool) *backupJob {
	ctx, cancel := context.WithCancel(ctx)
	dir := target.String()
	job := &backupJob{id: rand.Text(), dir: dir, cancel: cancel, idleTimer: time.AfterFunc(idleTimeout, cancel), done: make(chan struct{})}
	if scheduled {
		job.idleTimer.Stop()
	}
	go func() {
		defer cancel()
		defer close(job.done)
		defer job.idleTimer.Stop()
		made, err := s.backUp(ctx, store, target, scheduled, func(done, total int64) {
			job.mu.Lock()
			job.bytes, job.size = done, total
			job.mu.Unlock()
		})
		job.mu.Lock()
		job.made, job.err = made, err
		job.mu.Unlock()
		switch {
		case err == nil:
			s.cfg.Logger.InfoContext(ctx, "backup completed", slog.String("path", made.Path), slog.Int64("bytes", made.Bytes), slog.Int64("new_bytes", made.NewBytes))
		case scheduled && ctx.Err() != nil:
			s.cfg.Logger.InfoContext(ctx, "scheduled backup interrupted", slog.String("dir", dir))
		default:
			s.cfg.Logger.ErrorContext(ctx, "backup failed", slog.String("dir", dir), slog.Any("err", err))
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
