package sim_test

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// This file holds the faults and checks of plans whose machines come and go.

const (
	fleetSize, fleetZones = 9, 3
	// plannedBound is the longest that a write may take while a calm cluster shrinks.
	plannedBound = 3 * time.Second

	scaledIn    path = "several machines gone for good during the faults"
	shrunkFleet path = "loss of a zone, and nine nodes that become three"
)

var (
	scaleOut = fault{"scale out", strike.scaleOut}
	scaleIn  = fault{"scale in", strike.scaleIn}
	loseZone = fault{"loss of a zone", strike.loseZone}
)

// withFleet gives the machines zones, and lets their number change during the other faults.
func (p plan) withFleet() plan {
	d := newDice(p.seed, 40)
	p.maxNodes = fleetSize
	p.nodes = 3 + d.IntN(fleetSize-2)
	for _, kind := range []*fault{&scaleOut, &scaleOut, &scaleIn, &scaleIn, &scaleIn, &loseZone} {
		p.schedule = append(p.schedule, event{
			at: d.upTo(stormTime), lasts: d.upTo(stormTime / 2), kind: kind, node: d.IntN(60), leader: d.oneIn(2), variant: d.IntN(1 << 10),
		})
	}
	return p
}

// zone is empty unless the plan has a fleet.
func (m *machine) zone() string {
	if !m.world.uses(fleet) {
		return ""
	}
	return fmt.Sprint("z", slices.Index(m.world.machines, m)%fleetZones)
}

// zoneMembers returns the members that share a zone with a machine.
func (w *world) zoneMembers(of *machine) []*machine {
	return slices.DeleteFunc(w.members(), func(m *machine) bool { return m.zone() != of.zone() })
}

// spares returns the machines that have no node.
func (w *world) spares() []*machine {
	return slices.DeleteFunc(slices.Clone(w.machines), func(m *machine) bool { return m.member.Load() })
}

func shuffled(d dice, machines []*machine) []*machine {
	d.Shuffle(len(machines), func(i, j int) { machines[i], machines[j] = machines[j], machines[i] })
	return machines
}

// terminateTogether sends SIGTERM to the machines' nodes at nearly the same time, and waits for their ends.
func terminateTogether(d dice, machines []*machine) {
	var all sync.WaitGroup
	gap := oneOf(d, 0, 50*time.Millisecond, 500*time.Millisecond)
	for _, m := range machines {
		all.Go(m.last().terminate)
		pass(d.upTo(gap))
	}
	all.Wait()
}

// checkVoters checks the number of voters and their zones in the status of a cluster whose nodes all run.
func checkVoters(status *quernv1.ClusterServiceStatusResponse) error {
	var staying, voters int
	nodesIn, votersIn := map[string]int{}, map[string]int{}
	for _, n := range status.GetNodes() {
		if n.GetReplica() != "" && n.GetState() != "draining" {
			staying++
			nodesIn[n.GetZone()]++
		}
		if n.GetReplica() == "votes" {
			voters++
			votersIn[n.GetZone()]++
		}
	}
	seats := staying
	if len(nodesIn) >= fleetZones {
		seats = 0
		for zone, nodes := range nodesIn {
			seats += min(nodes, 2)
			if votersIn[zone] > voters/2 {
				return fmt.Errorf("zone %s has %d of %d voters", zone, votersIn[zone], voters)
			}
		}
	}
	want := 3
	if seats >= 5 || (staying < 2 && voters == 5) { // if nearly all nodes drain, the votes stay where they are
		want = 5
	}
	if voters != want {
		return fmt.Errorf("%d nodes vote, want %d", voters, want)
	}
	return nil
}

func (s strike) scaleOut() bool {
	if !s.operator.busy.try() {
		return false
	}
	defer s.operator.busy.release()
	d, spares := newDice(uint64(s.variant), 0), s.spares()
	if len(spares) == 0 || !s.consul.HasRecord(clusterName) { // three new nodes would found a cluster; see decision 0036
		return false
	}
	for _, m := range shuffled(d, spares)[:1+d.IntN(len(spares))] {
		s.log.Info("a machine is added", "node", m.name)
		m.join(s.victim.upgraded.Load())
	}
	return true
}

// scaleIn stops several nodes, whatever the state of the cluster is. Other faults can keep their votes from
// moving, so they start again unless the cluster turns out to work without them.
func (s strike) scaleIn() bool {
	if !s.operator.busy.try() {
		return false
	}
	defer s.operator.busy.release()
	d := newDice(uint64(s.variant), 0)
	members := shuffled(d, s.members())
	staying := members[:3+d.IntN(max(1, len(members)-3))]
	leaving := slices.DeleteFunc(members[len(staying):], func(m *machine) bool { return !m.busy.try() })
	if len(leaving) == 0 {
		return false
	}
	terminateTogether(d, leaving)
	err := poll(operatorPatience, 250*time.Millisecond, func(ctx context.Context) error { return s.worksWithout(ctx, staying[0], leaving) })
	for _, m := range leaving {
		s.log.Info("a machine was stopped", "node", m.name, "needed", err)
		if err == nil {
			m.member.Store(false)
		} else {
			m.start()
		}
		m.busy.release()
	}
	if err == nil && len(leaving) > 1 {
		s.take(scaledIn)
	}
	return true
}

// worksWithout succeeds if a node reaches a majority, and all voters are on other machines than the given ones.
func (w *world) worksWithout(ctx context.Context, via *machine, gone []*machine) error {
	n := via.running()
	if n == nil {
		return errNoNode
	}
	if err := n.Replica().Ready(ctx); err != nil {
		return err
	}
	voters := n.Replica().Voters()
	if len(voters) == 0 {
		return errNoNode
	}
	for _, m := range w.members() {
		if other := m.last().node.Load(); other != nil && !slices.Contains(gone, m) {
			voters = slices.DeleteFunc(voters, func(id uint64) bool { return id == other.Replica().Member() })
		}
	}
	if len(voters) > 0 {
		return fmt.Errorf("the replicas %x still vote", voters)
	}
	return nil
}

func (s strike) loseZone() bool {
	var all sync.WaitGroup
	for _, m := range s.zoneMembers(s.victim) {
		all.Go(func() { s.down(m, s.losePower) })
	}
	all.Wait()
	return true
}

// checkFleet grows a calm cluster to nine nodes. It must survive the loss of a zone. Six nodes then get SIGTERM,
// and must take no vote with them.
func (w *world) checkFleet(l *load) bool {
	if !w.uses(fleet) {
		return true
	}
	d := newDice(w.seed, 41)
	write := func(ctx context.Context) error {
		return eachKey(keyOfEachShard(w.shards, 0), func(_ int, key string) error { return l.increment(ctx, 0, key) })
	}
	for _, m := range w.spares() {
		m.join(true)
	}
	if !w.eventually("nine nodes are healthy", w.operator.healthy) || !w.eventually("only running processes have sessions", w.noStaleSessions) {
		return false
	}

	lost := w.zoneMembers(oneOf(d, w.machines...))
	for _, m := range lost {
		m.last().crash(keepAll)
	}
	if !w.eventually("the shards are served without a zone", write) {
		return false
	}
	pass(d.upTo(15 * time.Second))
	for _, m := range lost {
		m.start()
	}
	if !w.eventually("the votes return to the zone", w.operator.healthy) {
		return false
	}
	pass(calmTime)

	members := shuffled(d, w.members())
	leaving := members[3:]
	shrinking, shrunk := context.WithCancel(context.Background())
	go func() {
		defer shrunk()
		terminateTogether(d, leaving)
	}()
	for last := false; !last && !w.failed(); pass(100 * time.Millisecond) {
		last = shrinking.Err() != nil
		ctx, cancel := context.WithTimeout(context.Background(), plannedBound)
		err := write(ctx)
		if err == nil && last {
			// Each replica updates its list of voters at its own tick, so a node that leaves can be the first to know.
			err = poll(250*time.Millisecond, 50*time.Millisecond, func(ctx context.Context) error { return w.worksWithout(ctx, members[0], leaving) })
		}
		cancel()
		if err != nil {
			w.violate("while nine nodes become three: %v", err)
		}
	}
	for _, m := range leaving {
		m.member.Store(false)
	}
	w.take(shrunkFleet)
	return w.eventually("three nodes are healthy", w.operator.healthy)
}
