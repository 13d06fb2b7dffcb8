package node

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/cluster/controller"
	"github.com/quern-io/quern/cluster/routing"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/replicated"
)

const (
	// fillCheckInterval is how long a node waits for the store before the node logs why it is
	// waiting and checks again.
	fillCheckInterval = 5 * time.Second
	// reopenProbation is how long a reopened replica must keep running for the reopening to count
	// as successful. If the replica stops sooner, it is rebuilt from the other replicas.
	reopenProbation = 10 * time.Minute
)

// replica manages this node's replica of the replicated store, and the connections to the other
// replicas.
type replica struct {
	member *member
	fs     vfs.FS
	dir    string
	store  renewable
	router atomic.Pointer[routing.Router]         // nil until the node listens
	peers  atomic.Pointer[map[string]replicaPeer] // a snapshot of file.Peers for logging

	following, serving sync.WaitGroup
	unfollow           context.CancelFunc // nil until replica.follow has started
	// changed signals to replica.follow that replica.file has changes to publish to Consul. The
	// channel has capacity 1.
	changed chan struct{}
	// reopened is when the replica was last reopened. Only the goroutine that runs replica.fill
	// accesses this field.
	reopened time.Time
	// unsaved is true if the last write of the replica file failed. Only the goroutine that runs
	// replica.follow accesses this field.
	unsaved bool

	mu         sync.Mutex
	file       replicaFile
	away       map[uint64]error // the last dial error for each unreachable replica
	lastReason string           // the last reason logged by logWaiting
	ready      bool             // the replica has caught up since it was last opened
	twin       string           // name of another running node that claims the same replica
}

// openReplica opens this node's replica, creating the replica if necessary. If the store does not
// exist yet, the node creates the store together with the other nodes. The function canListen is
// called before anything is written.
func (m *member) openReplica(ctx context.Context, canListen func() error) (storage.Store, error) {
	r := &replica{member: m, fs: m.node.env.FS, dir: m.node.cfg.DataDir, away: make(map[uint64]error), changed: make(chan struct{}, 1)}
	has, err := replicated.InspectIn(r.fs, r.dir)
	if err == nil {
		r.file, err = readReplicaFile(r.fs, r.dir)
	}
	if err == nil && has.Store == StoreReplicated {
		err = cluster.Record{Features: r.file.Features}.Admit(m.node.env.Features)
		if err == nil {
			err = r.checkOwner(ctx, replicaID(has.Member))
		}
	} else if err == nil {
		if err = canListen(); err == nil {
			err = r.begin(ctx, has)
		}
	}
	if err != nil {
		return nil, err
	}
	r.peers.Store(new(r.file.Peers))
	r.mu.Lock() // the store starts dialing immediately, and dialing reads r.file
	defer r.mu.Unlock()
	s, err := replicated.Open(r.options())
	if err != nil {
		return nil, err
	}
	r.store.Store(s)
	if id := replicaID(s.Member()); r.file.ID != id {
		r.file = replicaFile{ID: id, Founders: r.file.Founders, Restored: r.file.Restored, Features: r.file.Features}
	}
	r.file.Made = true
	m.replica = r
	r.register()
	return &r.store, nil
}

func (r *replica) options() replicated.Options {
	cfg := &r.member.node.cfg
	o := replicated.Options{Dir: r.dir, FS: r.fs, Dial: r.dial, MinFreeBytes: cfg.MinFreeBytes, Logger: slog.New(replicaNames{cfg.Logger.Handler(), &r.peers})}
	if adjust := r.member.node.env.Replica; adjust != nil {
		adjust(&o)
	}
	return o
}

// Replica returns the node's member of the replicated store, or nil if the node uses another
// store. A replica that is rebuilt becomes a new member, so callers must not keep the result.
func (n *Node) Replica() *replicated.Store {
	if n.member == nil || n.member.replica == nil {
		return nil
	}
	return n.member.replica.store.Load()
}

// begin creates a new replica. The replica's ID is written to disk before it is published in
// Consul, so that the node uses the same ID after a crash.
func (r *replica) begin(ctx context.Context, has replicated.Folder) error {
	m, cfg := r.member, &r.member.node.cfg
	if r.file.Made {
		r.file = replicaFile{}
	}
	if r.file.ID == 0 {
		if err := replicated.MakeDir(r.fs, r.dir); err != nil {
			return fmt.Errorf("quern: %w", err)
		}
		r.file = replicaFile{ID: newReplicaID(), Restored: r.file.Restored}
		if err := r.file.write(r.fs, r.dir); err != nil {
			return err
		}
	}
	self := cluster.Candidate{Node: cfg.Node, ID: uint64(r.file.ID), ClusterID: has.Cluster, Shards: has.Shards}
	if has.Store == StoreEmbedded {
		self.Restored = r.file.Restored
	}
	room := &waitingRoom{node: m.node}
	record, err := controller.Found(ctx, m.authority, m.record(), self, m.node.env.Seed, cfg.Logger, func(why string) { room.wait(ctx, why) })
	room.close(ctx)
	if err == nil {
		err = record.Admit(m.node.env.Features)
	}
	if err != nil {
		return fmt.Errorf("quern: cluster %s, data directory %s: %w", cfg.Cluster, r.dir, err)
	}
	r.file.Restored = max(self.Restored, record.Restored)
	for i, id := range record.Founders {
		r.file.Founders[i] = replicaID(id)
	}
	if err := r.file.write(r.fs, r.dir); err != nil {
		return err
	}
	founders := slices.DeleteFunc(record.Founders[:], func(id uint64) bool { return id == 0 })
	if !slices.Contains(founders, self.ID) {
		founders = nil
	}
	r.file.Filled = founders != nil
	if has.Store == StoreEmbedded {
		cfg.Logger.InfoContext(ctx, "adopting this node's data into the cluster", slog.String("node", cfg.Node), slog.String("data", r.dir))
		err = replicated.Adopt(ctx, r.options(), self.ID)
	} else {
		err = replicated.Create(r.options(), self.ID, replicated.Founding{Cluster: record.ClusterID, Shards: record.Shards, Founders: founders})
	}
	if err != nil {
		return err
	}
	r.file.Made = true
	return r.file.write(r.fs, r.dir)
}

// start publishes this replica in Consul and starts tracking the other replicas. start returns
// when this replica has caught up with all committed writes.
func (r *replica) start(ctx context.Context) error {
	life, cancel := context.WithCancel(context.WithoutCancel(ctx))
	r.unfollow = cancel
	r.following.Go(func() { r.follow(life) })
	if err := r.fill(ctx, true); err != nil {
		return err
	}
	r.member.controller.Load().Filled(ctx)
	r.following.Go(func() { r.refill(life) })
	return nil
}

// fill waits until this replica has caught up with all committed writes. If the replica has
// stopped, fill reopens or rebuilds it.
func (r *replica) fill(ctx context.Context, starting bool) error {
	for {
		s := r.store.Load()
		attempt, cancel := context.WithTimeout(ctx, fillCheckInterval)
		err := s.Ready(attempt)
		cancel()
		switch why := s.Failing(); {
		case err == nil:
			r.note(s, true)
			return nil
		case ctx.Err() != nil:
			return fmt.Errorf("quern: waiting for the store: %w (%s)", context.Cause(ctx), r.missing())
		case errors.Is(why, replicated.ErrStopped):
			r.revive(ctx, s)
		case errors.Is(why, replicated.ErrClosed):
			return why
		default:
			if err := r.checkTwin(); err != nil && starting {
				return err
			}
			r.logWaiting(ctx, r.missing())
		}
	}
}

// refill reopens or rebuilds the replica whenever the replica stops, until ctx ends. The store
// itself logs why the replica stopped. refill also logs what the operator must do if a majority of
// the replicas is permanently lost.
func (r *replica) refill(ctx context.Context) {
	check := time.NewTicker(fillCheckInterval)
	defer check.Stop()
	for {
		select {
		case <-r.store.Load().Stopped():
			if r.fill(ctx, false) != nil {
				return
			}
		case <-check.C:
			if err := r.failing(); errors.Is(err, replicated.ErrVotersGone) {
				r.logWaiting(ctx, err.Error())
			}
		case <-ctx.Done():
			return
		}
	}
}

// revive replaces a replica that has stopped. Normally revive reopens the replica's directory, as
// a restart of the process would. If the directory is damaged or is an outdated copy, or if a
// recent reopening did not help, revive instead rebuilds the replica from an empty directory. A
// rebuild requires that the other nodes form a majority. If revive cannot replace the replica yet,
// it pauses briefly and returns.
func (r *replica) revive(ctx context.Context, old *replicated.Store) {
	why, log := old.Failing(), r.member.node.cfg.Logger
	var (
		s   *replicated.Store
		err error
	)
	if errors.Is(why, replicated.ErrOldFolder) || errors.Is(why, replicated.ErrCorrupt) || time.Since(r.reopened) < reopenProbation {
		if s, err = old.Renew(ctx, uint64(newReplicaID()), r.others()); err == nil {
			log.WarnContext(ctx, "rebuilding this node's replica", slog.Any("reason", why))
			r.reopened = time.Time{}
		}
	} else if s, err = old.Reopen(ctx); err == nil {
		log.WarnContext(ctx, "this node's replica was reopened", slog.Any("reason", why))
		r.reopened = time.Now()
	}
	if err == nil {
		r.note(s, false)
		return
	}
	r.logWaiting(ctx, err.Error())
	pauseReplica(ctx)
}

// pauseReplica sleeps for the duration replicaRetry. pauseReplica returns false if ctx ends first.
func pauseReplica(ctx context.Context) bool {
	pause := time.NewTimer(replicaRetry)
	defer pause.Stop()
	select {
	case <-pause.C:
		return true
	case <-ctx.Done():
		return false
	}
}

// note makes s this node's replica, and tells replica.follow to publish the change. The argument
// ready is true if s has caught up.
func (r *replica) note(s *replicated.Store, ready bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.store.Store(s)
	id := replicaID(s.Member())
	r.file.ID, r.file.Filled, r.ready, r.lastReason = id, ready || r.file.Filled && r.file.ID == id, ready, ""
	select {
	case r.changed <- struct{}{}:
	default:
	}
}

var (
	errFilling = errors.New("quern: this node's replica is still catching up")
	errNoVote  = errors.New("quern: this node's replica is not a voter yet")
)

// advised adds instructions for the operator to a store error that waiting will not resolve.
func advised(err error) error {
	if errors.Is(err, replicated.ErrVotersGone) {
		return fmt.Errorf("%w. Bring one of those disks back. If you cannot, stop all nodes and restore from the data directory whose log ends with "+
			"the highest term (in a tie, the highest entry); see quern help backup", err)
	}
	return err
}

// unready returns an error if this node must not count as available. A node is unavailable if its
// replica cannot commit, or is still waiting to become a voter. unready does not block. r may be
// nil.
func (r *replica) unready() error {
	if r == nil {
		return nil
	}
	if err := r.failing(); err != nil {
		return err
	}
	if r.store.Load().AwaitsVote() {
		return errNoVote
	}
	return nil
}

// failing implements controller.Config.Failing.
func (r *replica) failing() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	err := r.store.Load().Failing()
	if !r.ready && !errors.Is(err, replicated.ErrVotersGone) {
		return errFilling
	}
	return advised(err)
}

// logWaiting logs why the replica is waiting, unless the reason is the same as last time.
func (r *replica) logWaiting(ctx context.Context, missing string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if missing != r.lastReason {
		r.lastReason = missing
		r.member.node.cfg.Logger.WarnContext(ctx, "waiting for the store", slog.String("reason", missing))
	}
}

// missing describes why the store is not ready.
func (r *replica) missing() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	cfg, data := &r.member.node.cfg, r.file.Filled
	var away []string
	for _, name := range slices.Sorted(maps.Keys(r.file.Peers)) {
		p := r.file.Peers[name]
		data = data || p.Filled
		if err := r.away[uint64(p.ID)]; err != nil {
			away = append(away, fmt.Sprintf("%s cannot reach %s at %s: %v", cfg.Node, name, p.Addr, err))
		}
	}
	switch why := r.store.Load().Failing(); {
	case errors.Is(why, replicated.ErrVotersGone):
		return advised(why).Error()
	case !data:
		return fmt.Sprintf("cluster %s already has a store, but the data directories of all nodes are empty. Start a node that has the data, "+
			"or restore a backup; to start over with no data, stop all nodes and run: consul kv delete -recurse quern/%[1]s/", cfg.Cluster)
	case len(away) > 0:
		return strings.Join(away, "; ")
	default:
		return fmt.Sprintf("no majority of replicas is responding; check that they can reach this node at %s", r.member.node.advertised())
	}
}

// end stops the replica's background goroutines. r may be nil.
func (r *replica) end() {
	if r != nil && r.unfollow != nil {
		r.unfollow()
		r.following.Wait()
	}
}

// closed is called after the store has closed. The method waits for the handlers of replica
// connections and unregisters the metrics. r may be nil.
func (r *replica) closed() {
	if r == nil {
		return
	}
	r.serving.Wait()
	for name := range r.gauges() {
		r.member.node.cfg.Metrics.UnregisterMetric(name)
	}
}
