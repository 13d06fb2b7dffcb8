package backups

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/internal/observe/problem"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/embedded/backup"
	"github.com/quern-io/quern/storage/embedded/segments"
)

// ErrNoLog means that a node on PostgreSQL has been asked for continuous backup.
var ErrNoLog = errors.New("continuous backup needs the embedded or the replicated store: on PostgreSQL, archive the server's write-ahead log")

// finishTimeout limits how long a stopping node tries to ship the rest of its log.
const finishTimeout = 3 * time.Second

// purges tells package backup how the runtime records a purge.
var purges = backup.Purges{Marks: actors.PurgeMarks(), Repeat: actors.RepeatPurge}

// continuous is the continuous backup of a running node.
type continuous struct {
	*segments.Shipper

	// wanted holds at most one signal that the schedule should check whether the log needs a backup.
	wanted chan struct{}

	stop    func()         // nil until the shipper runs
	running sync.WaitGroup // counts Shipper.Run and Service.recordLag

	// target and release belong to whoever runs the shipper. release is nil until the target is open.
	target  backup.Options
	release func()
}

// newContinuous returns nil unless the node has continuous backup.
func (s *Service) newContinuous() *continuous {
	store, ok := s.cfg.Store.(storage.Logged)
	if !ok || !s.cfg.Continuous {
		return nil
	}
	c := &continuous{wanted: make(chan struct{}, 1)}
	gaps := s.cfg.Metrics.GetOrCreateCounter("quern_backup_gaps_total")
	c.Shipper = segments.NewShipper(segments.Config{
		Store: store, Marks: purges.Marks, Logger: s.cfg.Logger,
		Open: func() (_ segments.Place, source string, err error) {
			c.target, c.release, err = s.options(s.cfg.Target)
			if err != nil {
				return nil, "", err
			}
			place, source := backup.Log(store.Info(), c.target)
			return place, source, nil
		},
		Base: func(ctx context.Context, takeOver bool) (segments.Point, error) {
			target := c.target
			target.TakeOver = takeOver
			return backup.Base(ctx, store.Info(), target)
		},
		NeedsBackup: func() {
			select {
			case c.wanted <- struct{}{}:
			default:
			}
		},
		Gap: func(cause error) {
			gaps.Inc()
			s.cfg.Logger.Warn("the continuous backup has a gap", slog.Any("err", cause),
				problem.BackupGap.Recent())
		},
	})
	return c
}

// startShipping starts the continuous backup, if the node has one.
func (s *Service) startShipping(ctx context.Context) {
	c := s.continuous
	if c == nil {
		return
	}
	recorded := s.recallLag(ctx)
	s.cfg.Metrics.UnregisterMetric("quern_backup_lag_seconds") // an earlier node may have used the same set
	s.cfg.Metrics.NewGauge("quern_backup_lag_seconds", func() float64 { return s.Status().GetLagSeconds() })
	ctx, c.stop = context.WithCancel(context.WithoutCancel(ctx))
	c.running.Go(func() { c.Run(ctx) })
	c.running.Go(func() { s.recordLag(ctx, recorded) })
}

// FinishLog ends the continuous backup. It must be called after the node's last commit, and before the
// store is closed. What it cannot ship in a few seconds is left to the next start, or to another node.
func (s *Service) FinishLog(ctx context.Context) {
	c := s.continuous
	if c == nil || c.stop == nil {
		return
	}
	c.stop()
	ctx, cancel := context.WithTimeout(ctx, finishTimeout)
	defer cancel()
	finished := make(chan error, 1)
	go func() { // a file system can hang
		c.running.Wait()
		err := c.Finish(ctx)
		if c.release != nil {
			c.release()
		}
		finished <- err
	}()
	var err error
	select {
	case err = <-finished:
	case <-ctx.Done():
		err = ctx.Err()
	}
	if err != nil {
		s.cfg.Logger.WarnContext(ctx, "the continuous backup may lack the last commits of this node", slog.Any("err", err))
	}
}

// describe adds the state of the continuous backup to a status.
func (c *continuous) describe(to *quernv1.BackupStatus) {
	lag, err := c.Status()
	to.LagSeconds = new(lag.Seconds())
	if err != nil {
		to.LogError = err.Error()
	}
}

// Lag returns the age in seconds of the latest moment that any node knows to be restorable. The result ok
// is false if no node has continuous backup.
func Lag(nodes []*quernv1.ClusterNode) (seconds float64, ok bool) {
	for _, n := range nodes {
		if s := n.GetBackups(); s != nil && s.LagSeconds != nil && (!ok || s.GetLagSeconds() < seconds) {
			seconds, ok = s.GetLagSeconds(), true
		}
	}
	return seconds, ok
}
