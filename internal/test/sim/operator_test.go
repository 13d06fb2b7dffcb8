package sim_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/node"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// operatorPatience is how long the operator waits for the cluster's status to allow the next step.
const operatorPatience = 15 * time.Second

// The operator maintains the cluster as the manual describes. It bases its decisions only on the
// cluster's status.
type operator struct {
	world *world
	// This claim is held while disks are being replaced, and while the number of nodes changes.
	busy   claim
	backup *backup // nil until a backup has been taken
}

// backup holds a node's backup after it has been copied off the node's disk.
type backup struct {
	files *vfs.MemFS
	// The logical time at which the backup began; see world.clock. The backup contains all
	// operations that had returned by then.
	step int64
	// at is the time to restore if the files are those of a continuous backup.
	at time.Time
}

var errNoNode = errors.New("no node runs")

// ask returns a running node, preferably the one on the given machine.
func (o *operator) ask(preferred *machine) *node.Node {
	for _, m := range append([]*machine{preferred}, o.world.members()...) {
		if n := m.running(); n != nil && m.last().paused.Load() == 0 {
			return n
		}
	}
	return nil
}

// order sets the state of the named node. The request is preferably sent to the node on the
// given machine.
func (o *operator) order(via *machine, name, state string) error {
	n := o.ask(via)
	if n == nil {
		return errNoNode
	}
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
	defer cancel()
	err := n.SetNodeState(ctx, name, state)
	o.world.log.Info("the operator orders", "node", name, "state", state, "err", err)
	return err
}

// settled succeeds if a node's status lists exactly the current members, with the right number
// of voters. The method also removes any listed node that has left permanently, because restoring
// Consul can bring such nodes back into the status.
func (o *operator) settled(ctx context.Context, via *machine) (*quernv1.ClusterServiceStatusResponse, error) {
	n := o.ask(via)
	if n == nil {
		return nil, errNoNode
	}
	status, err := n.Status(ctx)
	if err != nil {
		return nil, err
	}
	members, listed := o.world.members(), 0
	for _, s := range status.GetNodes() {
		switch {
		case !slices.ContainsFunc(members, func(m *machine) bool { return m.name == s.GetNode() }):
			// The command fails for a node without a replica, but such a node soon disappears from
			// the status anyway.
			if err := o.order(via, s.GetNode(), "removed"); !errors.Is(err, failure.InvalidField) {
				return nil, errors.Join(fmt.Errorf("%s was still listed", s.GetNode()), err)
			}
		case o.world.servers != nil || s.GetReplica() == "votes" || s.GetReplica() == "copy":
			listed++
		}
	}
	if listed != len(members) {
		return nil, fmt.Errorf("%d nodes should be listed and complete: %s", len(members), summary(status))
	}
	if o.world.servers == nil {
		if err := checkVoters(status); err != nil {
			return nil, fmt.Errorf("%w: %s", err, summary(status))
		}
	}
	return status, nil
}

func summary(status *quernv1.ClusterServiceStatusResponse) (text string) {
	for _, s := range status.GetNodes() {
		text += fmt.Sprintf("%s is %s, has %d shards, replica %q; ", s.GetNode(), s.GetState(), s.GetShards(), s.GetReplica())
	}
	return text
}

// awaitSettled waits until the status shows that the cluster can tolerate the loss of a disk. The
// result is false on a timeout.
func (o *operator) awaitSettled(via *machine) bool {
	return poll(operatorPatience, 20*time.Millisecond, o.settledAt(via)) == nil
}

func (o *operator) settledAt(via *machine) func(context.Context) error {
	return func(ctx context.Context) error {
		_, err := o.settled(ctx, via)
		return err
	}
}

// healthy succeeds if all members are running and report a healthy cluster. The method also
// uncordons any nodes that were left cordoned or draining.
func (o *operator) healthy(ctx context.Context) error {
	for _, m := range o.world.members() {
		n := m.running()
		if n == nil {
			return fmt.Errorf("%s has not started", m.name)
		}
		status, err := o.settled(ctx, m)
		if err != nil {
			return fmt.Errorf("%s says: %w", m.name, err)
		}
		for _, s := range status.GetNodes() {
			if state := s.GetState(); state == "cordoned" || state == "draining" {
				return errors.Join(fmt.Errorf("%s is %s", s.GetNode(), state), o.order(m, s.GetNode(), "ready"))
			}
			if s.GetState() == "joining" {
				return fmt.Errorf("%s does not accept shards", s.GetNode())
			}
		}
		if replica := n.Replica(); replica != nil && replica.Slow() != nil {
			return fmt.Errorf("%s says: %w", m.name, replica.Slow())
		}
		if status.GetShardsOwned() != o.world.shards {
			return fmt.Errorf("%s says that %d shards have an owner: %s", m.name, status.GetShardsOwned(), summary(status))
		}
	}
	return nil
}

// drain drains or cordons a node temporarily, so that its shards later return to the same process.
// If the argument forget is true, or if uncordoning fails, the node stays cordoned until
// operator.healthy uncordons it.
func (o *operator) drain(m, via *machine, lasts time.Duration, cordon, forget bool) bool {
	state := "draining"
	if cordon {
		state = "cordoned"
	}
	err := o.order(via, m.name, state)
	pass(lasts)
	if !forget {
		_ = o.order(via, m.name, "ready")
	}
	return err == nil
}

// replaceDisks replaces the disk of one machine, or of two machines in turn. Before each
// replacement, the operator waits until the cluster's status shows that losing a disk is safe.
func (o *operator) replaceDisks(first, second *machine, downtime time.Duration, both bool) bool {
	if !o.busy.try() {
		return false
	}
	defer o.busy.release()
	replaced := o.replaceDisk(first, second, downtime)
	if replaced && both {
		o.replaceDisk(second, first, downtime)
	}
	return replaced
}

func (o *operator) replaceDisk(m, via *machine, downtime time.Duration) bool {
	if !o.awaitSettled(via) || !m.member.Load() || !m.busy.try() {
		return false
	}
	defer m.busy.release()
	o.world.log.Info("the operator replaces a disk", "node", m.name)
	m.last().crash(0)
	m.disk.replace()
	pass(downtime)
	m.start()
	return true
}

// resize adds one or two nodes, or permanently removes one node.
func (o *operator) resize(m *machine, grow, two bool) bool {
	if !o.busy.try() {
		return false
	}
	defer o.busy.release()
	if !o.awaitSettled(m) {
		return false
	}
	if n := len(o.world.members()); n == 3 || grow && n < o.world.maxNodes {
		for _, spare := range o.world.machines {
			if !spare.member.Load() {
				o.world.log.Info("the operator adds a node", "node", spare.name)
				spare.join(m.upgraded.Load())
				if !two {
					break
				}
			}
		}
		return true
	}
	if !m.member.Load() || !m.busy.try() {
		return false
	}
	defer m.busy.release()
	o.world.log.Info("the operator retires a node", "node", m.name)
	m.last().terminate()
	m.member.Store(false)
	o.awaitSettled(m) // This call also removes the node from the cluster.
	return true
}

// finishUpgrade upgrades the nodes that still run the older program, one at a time.
func (o *operator) finishUpgrade() bool {
	for _, m := range o.world.members() {
		if m.upgraded.Swap(true) {
			continue
		}
		m.last().terminate()
		m.start()
		if !o.world.eventually("the cluster is healthy after an upgrade", o.healthy) {
			return false
		}
	}
	return true
}

// takeBackup tells a node to write a backup, and copies the backup off the node's disk. With continuous
// backup, it stays in the target.
func (o *operator) takeBackup(m *machine) bool {
	p, b := m.last(), &backup{files: vfs.NewMem(), step: o.world.clock.Load()}
	n := p.node.Load()
	if n == nil {
		return false
	}
	ctx, cancel := context.WithTimeout(context.Background(), operatorPatience)
	defer cancel()
	_, err := n.Backup(ctx, backupDir)
	if o.world.continuous != nil {
		return err == nil
	}
	if err == nil {
		_, err = vfs.Clone(p.files.files, b.files, backupDir, backupDir)
	}
	o.world.log.Info("the operator takes a backup", "node", m.name, "err", err)
	if err != nil || p.dead.Load() {
		return false
	}
	o.backup = b
	return true
}

// checkSchedule checks that the scheduled backups go on after the faults, and that the newest one is
// intact.
func (o *operator) checkSchedule() bool {
	return !o.world.uses(scheduledBackups) || o.world.eventually("a recent backup is intact", func(ctx context.Context) error {
		errs := []error{errors.New("no node has a recent backup")}
		for _, m := range o.world.members() {
			b, err := node.RestoreDataIn(ctx, m.last().files.fs, backupDir, "", node.RestoreOptions{DryRun: true})
			if err == nil && time.Since(b.MadeAt) <= backupEvery {
				return nil
			}
			errs = append(errs, err)
		}
		return errors.Join(errs...)
	})
}

// wipe stops all nodes, and deletes their data and the cluster's keys in Consul.
func (o *operator) wipe() {
	for _, m := range o.world.members() {
		m.last().crash(0)
		m.disk.replace()
	}
	o.world.consul.Empty()
	o.world.wiped.Store(true)
}

// restore restores the cluster from its backup, following the steps in docs/reference/backup.md.
func (o *operator) restore() bool {
	w := o.world
	w.log.Info("the operator restores the backup")
	spare, checkForgotten := o.forgetNode()
	o.wipe()
	if spare != nil {
		spare.member.Store(true)
	}
	members := w.members()
	first := members[0]
	files := first.disk.mount().fs
	_, err := vfs.Clone(o.backup.files, files, backupDir, backupDir)
	if err == nil {
		_, err = node.RestoreDataIn(context.Background(), files, backupDir, dataDir, node.RestoreOptions{At: o.backup.at})
	}
	if err != nil {
		w.violate("the backup is not restored: %v", err)
		return false
	}
	for _, m := range members {
		m.start()
		pass(time.Second)
	}
	return w.eventually("the restored cluster is healthy", o.healthy) && checkForgotten() &&
		w.eventually("the restored grains are resumed", func(ctx context.Context) error { return first.running().ResumeGrains(ctx) })
}
