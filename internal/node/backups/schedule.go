package backups

import (
	"cmp"
	"context"
	"log/slog"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/internal/sys/backoff"
	"github.com/quern-io/quern/internal/wire"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage/embedded/backup"
)

// The schedule stores nothing. A backup is due when the newest backup in the nodes' targets is older
// than the interval. The nodes then compare their states, and each of them computes whose turn it
// is. Nodes that cannot reach each other may both take the turn. That wastes an upload but does no
// harm; see package backup.

const (
	// MinEvery is the minimum of Config.Every. The names of backups count seconds.
	MinEvery = time.Second
	// While a backup is due, a node checks its progress four times per interval, but at least every
	// dueCheck. At other times, it reads its target at least every idleCheck.
	dueCheck, idleCheck = time.Minute, 10 * time.Minute
	// futureSlack is how far in the future a backup may have started and still count. A backup that
	// was made with a wrong clock must not postpone all others.
	futureSlack = time.Minute
)

// targetState is a node's knowledge of its own backup target.
type targetState struct {
	mu       sync.Mutex
	last     *backup.Backup // nil if no backup is known
	running  int
	failures uint32
	// err is the error of the last attempt to read or write the target, and pruneErr is the error of
	// the last attempt to delete old backups.
	err, pruneErr error
}

func (s *targetState) update(change func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change()
}

// Status returns the state of the node's backup target, or nil if the node has none.
func (s *Service) Status() *quernv1.BackupStatus {
	if s.cfg.Target == (Target{}) {
		return nil
	}
	state := &s.state
	state.mu.Lock()
	defer state.mu.Unlock()
	out := &quernv1.BackupStatus{EverySeconds: s.cfg.Every.Seconds(), Running: state.running > 0, Failures: state.failures}
	if state.last != nil && time.Until(state.last.StartedAt) < futureSlack {
		out.Last = state.last.Dir
		out.AgeSeconds = max(0, time.Since(state.last.StartedAt).Seconds())
		out.WrittenBy = state.last.Node
	}
	if err := cmp.Or(state.err, state.pruneErr); err != nil {
		out.Error = err.Error()
	}
	if s.continuous != nil {
		s.continuous.describe(out)
	}
	return out
}

// backupAge returns the age of a target's newest backup in seconds, or infinity if it has none.
func backupAge(s *quernv1.BackupStatus) float64 {
	if s.GetLast() == "" {
		return math.Inf(1)
	}
	return s.GetAgeSeconds()
}

// NewestAge returns the age in seconds of the nodes' newest backup, or infinity if they have none.
func NewestAge(nodes []*quernv1.ClusterNode) float64 {
	age := math.Inf(1)
	for _, n := range nodes {
		age = min(age, backupAge(n.GetBackups()))
	}
	return age
}

// failed records a failed attempt to read or write the node's own target.
func (s *Service) failed(err error) {
	state := &s.state
	state.update(func() { state.err, state.failures = err, state.failures+1 })
	s.cfg.Metrics.GetOrCreateCounter("quern_backup_failures_total").Inc()
}

// Start begins to watch the node's backup target and to follow the schedule.
func (s *Service) Start(ctx context.Context) {
	store, err := s.backedUp()
	if err != nil || s.cfg.Target == (Target{}) {
		return
	}
	for name, value := range map[string]func() float64{
		"quern_backup_age_seconds":      func() float64 { return backupAge(s.Status()) },
		"quern_backup_interval_seconds": s.cfg.Every.Seconds,
	} {
		s.cfg.Metrics.UnregisterMetric(name) // an earlier node may have used the same set
		s.cfg.Metrics.NewGauge(name, value)
	}
	s.cfg.Metrics.GetOrCreateCounter("quern_backup_failures_total")
	s.startShipping(ctx)
	var wanted chan struct{}
	if s.continuous != nil {
		wanted = s.continuous.wanted
	}
	ctx, s.unschedule = context.WithCancel(context.WithoutCancel(ctx))
	s.unscheduled = make(chan struct{})
	go func() {
		defer close(s.unscheduled)
		next := time.NewTimer(0)
		defer next.Stop()
		for {
			select {
			case <-next.C:
				next.Reset(s.cycle(ctx, store))
			case <-wanted:
				next.Reset(s.cycle(ctx, store))
			case <-ctx.Done():
				return
			}
		}
	}()
}

// cycle writes a backup if one is due and it is this node's turn. It returns the time until the next
// cycle.
func (s *Service) cycle(ctx context.Context, store backedUp) time.Duration {
	every, chosen := s.cfg.Every, s.chosen
	s.chosen = false
	if err := cmp.Or(s.readTarget(ctx), ctx.Err()); err != nil {
		if ctx.Err() == nil {
			s.cfg.Logger.ErrorContext(ctx, "reading the backup target failed", slog.String("dir", s.cfg.Target.String()), slog.Any("err", err))
			s.failed(err)
		}
		return s.pause()
	}
	if s.continuous != nil && s.continuous.NeedsBackup() { // the node that ships the log has the turn
		if s.Status().GetRunning() { // that backup may be the one that the log needs
			return MinEvery
		}
		if !s.backUpOnSchedule(ctx, store) {
			return s.pause()
		}
		return MinEvery / 4
	}
	own := s.Status()
	age, turn := backupAge(own), ""
	if every > 0 && age >= every.Seconds() {
		nodes := s.cfg.Nodes(ctx)
		age, turn = NewestAge(nodes), whoseTurn(nodes)
	}
	switch {
	case s.hasOwnLog(ctx, age), s.lacksAutomatic(ctx, age):
	case every == 0 || age < every.Seconds():
		s.state.update(func() { s.state.err, s.state.failures = nil, 0 })
		if every == 0 {
			return idleCheck
		}
		return min(idleCheck, every-time.Duration(age*float64(time.Second)))
	case turn != s.cfg.Node:
		return s.pause()
	case s.cfg.Clustered && own.GetWrittenBy() != s.cfg.Node && !chosen:
		// Another node may only be starting or slow to respond, so check again before taking over.
		s.chosen = true
		return s.pause()
	}
	if !s.backUpOnSchedule(ctx, store) {
		s.chosen = true
		return s.pause()
	}
	return MinEvery / 4
}

// hasOwnLog reports whether a backup is due in a target with a log that this node does not share with the writer
// of the cluster's newest backup, which has the given age. Only this node's backups let that log expire.
func (s *Service) hasOwnLog(ctx context.Context, newest float64) bool {
	every := s.cfg.Every.Seconds()
	lacksIt := func() bool { return backupAge(s.Status()) >= max(every, newest+every/2) }
	if s.continuous == nil || newest >= every || !lacksIt() {
		return false
	}
	return s.readTarget(ctx) == nil && lacksIt() // that backup may have finished since the last reading
}

// lacksAutomatic reports whether an automatic backup is due although the newest backup, which has the given age, is not. Only
// automatic backups let the log expire, so requested ones must not postpone them. The writer of the newest backup has the turn.
func (s *Service) lacksAutomatic(ctx context.Context, newest float64) bool {
	var last *backup.Backup
	s.state.update(func() { last = s.state.last })
	if !s.cfg.Automatic || newest >= s.cfg.Every.Seconds() || last == nil || last.Automatic {
		return false
	}
	if s.cfg.Clustered && last.Node != s.cfg.Node {
		return false
	}
	automatic, err := s.latest(ctx, true) // the next cycle reads the target again, and reports a lasting error
	return err == nil && (automatic == nil || time.Since(automatic.StartedAt) >= s.cfg.Every)
}

// pause returns the time between two cycles while a backup is due. It doubles with each failure.
func (s *Service) pause() time.Duration {
	every := cmp.Or(s.cfg.Every, idleCheck)
	doublings := min(max(s.Status().GetFailures(), 1)-1, 4)
	return backoff.Delay(int(doublings), min(every/4, dueCheck), every)
}

// readTarget finds the newest backup in the node's target.
func (s *Service) readTarget(ctx context.Context) error {
	state := &s.state
	var before *backup.Backup
	state.update(func() { before = state.last })
	last, err := s.latest(ctx, false)
	if err != nil {
		return err
	}
	state.update(func() {
		if state.last == before { // otherwise this node has just finished a newer backup
			state.last = last
		}
	})
	return nil
}

// latest calls [backup.Latest] for the node's target.
func (s *Service) latest(ctx context.Context, automatic bool) (*backup.Backup, error) {
	o, release, err := s.options(s.cfg.Target)
	if err != nil {
		return nil, err
	}
	defer release()
	o.Automatic = automatic
	return backup.Latest(ctx, s.cfg.Store.Info(), o)
}

// backUpOnSchedule writes a backup to the node's own target, and reports whether it succeeded. It
// fails if a backup that a caller has requested is running.
func (s *Service) backUpOnSchedule(ctx context.Context, store backedUp) bool {
	job := s.ifIdle(ctx, func() *backupJob { return s.begin(ctx, store, s.cfg.Target, true) })
	if job == nil {
		return false
	}
	<-job.done
	return job.err == nil
}

// whoseTurn returns the name of the node that should write the backup that is due, or "" if a
// backup is being written. Nodes that fail pass the turn on. Otherwise the turn stays with the node
// that wrote the newest backup, because replicas have different files, and so only that node can
// write an incremental backup.
func whoseTurn(nodes []*quernv1.ClusterNode) string {
	var able []*quernv1.ClusterNode
	for _, n := range nodes {
		if n.GetBackups().GetRunning() {
			return ""
		}
		if n.GetBackups().GetEverySeconds() > 0 && n.GetState() != string(cluster.Joining) && n.GetState() != wire.StateUnreachable {
			able = append(able, n)
		}
	}
	if len(able) == 0 {
		return ""
	}
	ownAge := func(n *quernv1.ClusterNode) float64 {
		if n.GetBackups().GetWrittenBy() != n.GetNode() {
			return math.Inf(1)
		}
		return backupAge(n.GetBackups())
	}
	return slices.MinFunc(able, func(a, b *quernv1.ClusterNode) int {
		return cmp.Or(
			cmp.Compare(a.GetBackups().GetFailures(), b.GetBackups().GetFailures()),
			cmp.Compare(ownAge(a), ownAge(b)),
			cmp.Compare(a.GetNode(), b.GetNode()))
	}).GetNode()
}
