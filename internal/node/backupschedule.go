package node

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"math"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/internal/wire"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage/embedded/backup"
)

// The schedule stores nothing. A backup is due when the newest backup in the nodes' targets is older
// than the interval. The nodes then compare their states, and each of them computes whose turn it
// is. Nodes that cannot reach each other may both take the turn. That wastes an upload but does no
// harm; see package backup.

const (
	// minBackupEvery is the minimum of Config.BackupEvery. The names of backups count seconds.
	minBackupEvery = time.Second
	// While a backup is due, a node checks its progress four times per interval, but at least every
	// dueCheck. At other times, it reads its target at least every idleCheck.
	dueCheck, idleCheck = time.Minute, 10 * time.Minute
	// futureSlack is how far in the future a backup may have started and still count. A backup that
	// was made with a wrong clock must not postpone all others.
	futureSlack = time.Minute
)

// backupState is a node's knowledge of its own backup target.
type backupState struct {
	mu       sync.Mutex
	last     *backup.Backup // nil if no backup is known
	running  int
	failures uint32
	// err is the error of the last attempt to read or write the target, and pruneErr is the error of
	// the last attempt to delete old backups.
	err, pruneErr error
}

func (s *backupState) update(change func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change()
}

// backupStatus returns the state of the node's backup target, or nil if the node has none.
func (n *Node) backupStatus() *quernv1.BackupStatus {
	if n.cfg.BackupDir == "" {
		return nil
	}
	s := &n.backups.state
	s.mu.Lock()
	defer s.mu.Unlock()
	out := &quernv1.BackupStatus{EverySeconds: n.cfg.BackupEvery.Seconds(), Running: s.running > 0, Failures: s.failures}
	if s.last != nil && time.Until(s.last.StartedAt) < futureSlack {
		out.Last, out.AgeSeconds, out.WrittenBy = s.last.Dir, max(0, time.Since(s.last.StartedAt).Seconds()), s.last.Node
	}
	if err := cmp.Or(s.err, s.pruneErr); err != nil {
		out.Error = err.Error()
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

// newestBackupAge returns the smallest backupAge of the nodes.
func newestBackupAge(nodes []*quernv1.ClusterNode) float64 {
	age := math.Inf(1)
	for _, n := range nodes {
		age = min(age, backupAge(n.GetBackups()))
	}
	return age
}

// backupFailed records a failed attempt to read or write the node's own target.
func (n *Node) backupFailed(err error) {
	s := &n.backups.state
	s.update(func() { s.err, s.failures = err, s.failures+1 })
	n.cfg.Metrics.GetOrCreateCounter("quern_backup_failures_total").Inc()
}

// startBackups starts to watch the node's backup target and to follow the schedule.
func (n *Node) startBackups(ctx context.Context) {
	store, err := n.backedUp()
	if err != nil || n.cfg.BackupDir == "" {
		return
	}
	for name, value := range map[string]func() float64{
		"quern_backup_age_seconds":      func() float64 { return backupAge(n.backupStatus()) },
		"quern_backup_interval_seconds": n.cfg.BackupEvery.Seconds,
	} {
		n.cfg.Metrics.UnregisterMetric(name) // an earlier node may have used the same set
		n.cfg.Metrics.NewGauge(name, value)
	}
	n.cfg.Metrics.GetOrCreateCounter("quern_backup_failures_total")
	ctx, n.backups.unschedule = context.WithCancel(context.WithoutCancel(ctx))
	s := &backupSchedule{node: n, store: store}
	n.backups.unscheduled = make(chan struct{})
	go func() {
		defer close(n.backups.unscheduled)
		next := time.NewTimer(0)
		defer next.Stop()
		for {
			select {
			case <-next.C:
				next.Reset(s.step(ctx))
			case <-ctx.Done():
				return
			}
		}
	}()
}

// backupSchedule is the state of the goroutine that follows the schedule.
type backupSchedule struct {
	node  *Node
	store backedUp
	// chosen is true if the previous step found that it was this node's turn, but did not take it.
	chosen bool
}

// step writes a backup if one is due and it is this node's turn. It returns the time until the next
// step.
func (s *backupSchedule) step(ctx context.Context) time.Duration {
	n, every, chosen := s.node, s.node.cfg.BackupEvery, s.chosen
	s.chosen = false
	if err := cmp.Or(s.readTarget(ctx), ctx.Err()); err != nil {
		if ctx.Err() == nil {
			n.cfg.Logger.ErrorContext(ctx, "reading the backup target failed", slog.String("dir", n.backups.target.String()), slog.Any("err", err))
			n.backupFailed(err)
		}
		return s.pause()
	}
	own := n.backupStatus()
	age, turn := backupAge(own), ""
	if every > 0 && age >= every.Seconds() {
		status, _ := n.Status(ctx) // never fails
		age, turn = newestBackupAge(status.GetNodes()), whoseTurn(status.GetNodes())
	}
	switch {
	case every == 0 || age < every.Seconds():
		state := &n.backups.state
		state.update(func() { state.err, state.failures = nil, 0 })
		if every == 0 {
			return idleCheck
		}
		return min(idleCheck, every-time.Duration(age*float64(time.Second)))
	case turn != n.cfg.Node:
		return s.pause()
	case n.member != nil && own.GetWrittenBy() != n.cfg.Node && !chosen:
		// Another node may only be starting or slow to respond, so check again before taking over.
		s.chosen = true
		return s.pause()
	}
	if err := n.backUpOnSchedule(ctx, s.store); err != nil {
		s.chosen = true
		return s.pause()
	}
	return minBackupEvery / 4
}

// pause returns the time between two steps while a backup is due. It doubles with each failure.
func (s *backupSchedule) pause() time.Duration {
	every := cmp.Or(s.node.cfg.BackupEvery, idleCheck)
	doublings := min(max(s.node.backupStatus().GetFailures(), 1)-1, 4)
	return min(min(every/4, dueCheck)<<doublings, every)
}

// readTarget finds the newest backup in the node's target.
func (s *backupSchedule) readTarget(ctx context.Context) error {
	state := &s.node.backups.state
	var before *backup.Backup
	state.update(func() { before = state.last })
	o, release, err := s.node.backupOptions(s.node.backups.target)
	if err != nil {
		return err
	}
	defer release()
	last, err := backup.Latest(ctx, s.node.info, o)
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

// errBackupRunning means that a scheduled backup must wait for a backup that a caller has requested.
var errBackupRunning = errors.New("another backup is running")

// backUpOnSchedule writes a backup to the node's own target.
func (n *Node) backUpOnSchedule(ctx context.Context, store backedUp) error {
	job := n.backups.ifIdle(ctx, func() *backupJob { return n.beginBackup(ctx, store, n.backups.target, true) })
	if job == nil {
		return errBackupRunning
	}
	<-job.done
	return job.err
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

// backupFindings returns the problems with the backups of a cluster.
func backupFindings(nodes []*quernv1.ClusterNode) (found []*quernv1.Finding) {
	every := 0.0
	for _, n := range nodes {
		every = max(every, n.GetBackups().GetEverySeconds())
		if why := n.GetBackups().GetError(); why != "" {
			remedy := "Check the target (--backup-dir) and its credentials."
			if strings.Contains(why, backup.ErrBusy.Error()) { // other nodes report only the text of their errors
				remedy = "Wait until the other process has finished. If that process is frozen, resume it or stop it."
			}
			found = append(found, &quernv1.Finding{
				Nodes: []string{n.GetNode()}, What: "backups fail: " + why, Remedy: remedy + " Existing backups are not affected.",
			})
		}
	}
	if age := newestBackupAge(nodes); every > 0 && age > 2*every {
		what := "there is no backup yet"
		if !math.IsInf(age, 1) {
			what = "the newest backup is " + (time.Duration(age) * time.Second).String() + " old"
		}
		found = append(found, &quernv1.Finding{
			Alert: "QuernBackupOld", What: what,
			Remedy: `Look for "backup" in the nodes' logs, or run "quern backup" to see the error. If backups take longer than --backup-every, raise it.`,
		})
	}
	return found
}
