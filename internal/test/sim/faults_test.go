package sim_test

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/cluster"
)

// A fault is a kind of event. Its inject function returns when the fault is over, and reports
// whether the fault could be injected.
type fault struct {
	name   string
	inject func(strike) bool
}

// A strike is an event together with the machines that the event affects.
type strike struct {
	*world
	event

	victim, second *machine
}

var (
	changeProgram = fault{"change of program", strike.changeProgram}
	firewall      = fault{"firewall", strike.rejectOneWay}
	stallStates   = fault{"stalled states", func(s strike) bool { return s.during(&s.victim.disk.applyStalls) }}
	takeBackup    = fault{"backup", func(s strike) bool { return s.operator.takeBackup(s.victim) }}
)

// diskFamily is the index of the faults of disks in the variable families. A plan with several
// servers replaces them with serverFaults.
const diskFamily = 2

// These are the faults from which a plan chooses, grouped by the component that they affect. A
// fault that is listed twice is chosen twice as often.
var families = [][]*fault{{
	{"kill", strike.kill},
	{"power cut", strike.cutPower},
	{"power cut within a write", strike.cutPowerWithinWrite},
	{"power cut everywhere", strike.cutPowerEverywhere},
	{"restart", strike.restart},
	{"pause", strike.pause},
	&changeProgram, &changeProgram,
}, {
	{"one-way cut", strike.cutOneWay},
	&firewall, &firewall,
	{"isolation", strike.isolate},
	{"partition", strike.partition},
	{"slow network", strike.slowNetwork},
	{"broken connections", strike.breakConnections},
	{"clients cut off", strike.cutClients},
}, {
	{"slow disk", strike.slowDisk},
	{"full disk", strike.fillDisk},
	{"failing syncs", func(s strike) bool { return s.during(&s.victim.disk.failingSync) }},
	&stallStates, &stallStates,
}, {
	{"Consul frozen", strike.freezeConsul},
	{"Consul stopped", strike.stopConsul},
	{"Consul emptied", strike.emptyConsul},
	{"Consul restored", strike.restoreConsul},
	{"Consul out of reach", strike.cutConsul},
}, {
	{"drain", func(s strike) bool {
		return s.operator.drain(s.victim, s.second, s.lasts, s.chance(0, 4), s.chance(1, 4))
	}},
	{"new disks", func(s strike) bool { return s.operator.replaceDisks(s.victim, s.second, s.lasts/4, s.chance(0, 2)) }},
	{"resize", func(s strike) bool { return s.operator.resize(s.victim, s.chance(0, 2), s.chance(1, 2)) }},
}}

// chance returns the event's ith random choice, which is true with probability 1/n.
func (s strike) chance(i uint64, n int) bool { return newDice(uint64(s.variant), i).oneIn(n) }

// This method waits for the fault's duration, and then calls the given functions to heal the
// fault.
func (s strike) until(heals ...func()) bool {
	pass(s.lasts)
	for _, heal := range heals {
		heal()
	}
	return true
}

// during enables a disk fault for the event's duration.
func (s strike) during(level *atomic.Int32) bool {
	level.Add(1)
	return s.until(func() { level.Add(-1) })
}

// This method stops a machine's process with the given function, and starts a new process when the
// fault is over.
func (s strike) down(m *machine, stop func(*process)) bool {
	if !m.busy.try() {
		return false
	}
	defer m.busy.release()
	if !m.member.Load() {
		return false
	}
	stop(m.last())
	return s.until(m.start)
}

func (s strike) kill() bool { return s.down(s.victim, func(p *process) { p.crash(keepAll) }) }

func (s strike) restart() bool { return s.down(s.victim, (*process).terminate) }

func (s strike) changeProgram() bool {
	s.lasts /= 4
	return s.down(s.victim, func(p *process) {
		p.terminate()
		p.upgraded.Store(!p.upgraded.Load())
	})
}

// losePower crashes a process without closing its connections, so its peers are not notified.
func (s strike) losePower(p *process) {
	heals := s.cutBetween([]string{p.ip}, s.addresses(p.ip), true)
	time.AfterFunc(s.lasts, func() {
		for _, heal := range heals {
			heal()
		}
	})
	p.crash(s.variant % 3 * 35)
}

func (s strike) cutPower() bool { return s.down(s.victim, s.losePower) }

// cutPowerWithinWrite cuts the power between two disk operations, such as a write and its sync.
func (s strike) cutPowerWithinWrite() bool {
	return s.down(s.victim, func(p *process) {
		cut := make(chan struct{})
		cutOnce := sync.OnceFunc(func() {
			s.losePower(p)
			close(cut)
		})
		p.files.after(1+s.variant%200, cutOnce)
		idle := time.AfterFunc(5*time.Second, cutOnce)
		defer idle.Stop()
		<-cut
	})
}

func (s strike) cutPowerEverywhere() bool {
	var all sync.WaitGroup
	for i, m := range s.members() {
		own := s
		own.lasts = s.lasts * time.Duration(1+(i+s.other)%3) / 3
		all.Go(func() { own.down(m, own.losePower) })
	}
	all.Wait()
	return true
}

func (s strike) pause() bool { return s.until(s.victim.last().pause()) }

// addresses returns the IP addresses of all machines and clients, except the given ones.
func (w *world) addresses(except ...string) []string {
	all := slices.Clone(clientIPs)
	for _, m := range w.machines {
		all = append(all, m.ip)
	}
	return slices.DeleteFunc(all, func(ip string) bool { return slices.Contains(except, ip) })
}

// cutBetween cuts the links from one group of machines to another. If the last argument is true,
// the links in the reverse direction are cut too.
func (s strike) cutBetween(from, to []string, both bool) (heals []func()) {
	breaks := !s.chance(9, 4)
	for _, a := range from {
		for _, b := range to {
			heals = append(heals, s.network.Cut(a, b, breaks))
			if both {
				heals = append(heals, s.network.Cut(b, a, breaks))
			}
		}
	}
	return heals
}

// oneWay chooses the senders and receivers for a one-way fault. One end is the machine that the
// fault targets, and the other end is either one other machine or all other machines.
func (s strike) oneWay() (from, to []string) {
	from, to = []string{s.victim.ip}, []string{s.second.ip}
	if s.chance(0, 2) {
		to = s.addresses(s.victim.ip)
	}
	if s.chance(1, 2) {
		return to, from
	}
	return from, to
}

func (s strike) cutOneWay() bool {
	from, to := s.oneWay()
	return s.until(s.cutBetween(from, to, false)...)
}

// rejectOneWay makes messages get lost in one direction only. Cutting a link cannot have that
// effect, because a cut either just delays messages or breaks both directions.
func (s strike) rejectOneWay() bool {
	var heals []func()
	from, to := s.oneWay()
	for _, a := range from {
		for _, b := range to {
			heals = append(heals, s.network.Reject(a, b))
		}
	}
	if s.chance(2, 3) { // the node cannot answer a challenge, so it may lose its session while it serves
		time.AfterFunc(min(s.lasts, 600*time.Millisecond), s.victim.last().loseConsul())
	}
	return s.until(heals...)
}

// isolate separates a node from the other nodes, and sometimes from Consul. Clients can still
// reach the node.
func (s strike) isolate() bool {
	heals := s.cutBetween([]string{s.victim.ip}, s.addresses(append([]string{s.victim.ip}, clientIPs...)...), true)
	if s.chance(0, 2) {
		heals = append(heals, s.victim.last().loseConsul())
	}
	return s.until(heals...)
}

func (s strike) partition() bool {
	side := []string{s.victim.ip, s.second.ip, clientIPs[s.variant%len(clientIPs)]}
	return s.until(s.cutBetween(side, s.addresses(side...), true)...)
}

func (s strike) slowNetwork() bool {
	var heals []func()
	for _, ip := range s.addresses(s.victim.ip) {
		by := time.Duration(s.variant%400) * time.Millisecond
		heals = append(heals, s.network.Delay(s.victim.ip, ip, by), s.network.Delay(ip, s.victim.ip, by/2))
	}
	return s.until(heals...)
}

// breakConnections repeatedly resets a node's connections, losing the data in flight. Sometimes
// only the connections that the node opened are reset, so that the connections that the peers
// opened show no sign of the loss.
func (s strike) breakConnections() bool {
	d := newDice(uint64(s.variant), 0)
	for end := time.Now().Add(s.lasts); time.Now().Before(end); pass(time.Millisecond + d.upTo(300*time.Millisecond)) {
		if other := oneOf(d, s.addresses(s.victim.ip)...); s.chance(1, 2) {
			s.network.Reset(s.victim.ip, other)
		} else {
			heal := s.network.Reject(s.victim.ip, other)
			heal()
		}
	}
	return true
}

// cutClients blocks either the clients' requests to a node or the node's replies.
func (s strike) cutClients() bool {
	from, to := []string{s.victim.ip}, clientIPs
	if s.chance(0, 2) {
		from, to = to, from
	}
	return s.until(s.cutBetween(from, to, false)...)
}

func (s strike) slowDisk() bool {
	slowed := []*machine{s.victim}
	if s.chance(0, 3) {
		slowed = s.members()
	}
	by := int64(s.variant) * int64(time.Millisecond)
	var heals []func()
	for _, m := range slowed {
		m.disk.slowBy.Add(by)
		heals = append(heals, func() { m.disk.slowBy.Add(-by) })
	}
	return s.until(heals...)
}

func (s strike) fillDisk() bool {
	if s.chance(0, 2) {
		return s.during(&s.victim.disk.full)
	}
	return s.during(&s.victim.disk.nearlyFull)
}

func (s strike) freezeConsul() bool {
	s.consul.Stall()
	return s.until(s.consul.Resume)
}

func (s strike) stopConsul() bool {
	s.consul.Stop()
	return s.until(s.consul.Start)
}

func (s strike) emptyConsul() bool {
	s.consul.Empty()
	return true
}

// restoreConsul takes a snapshot of Consul, and restores the snapshot when the fault is over.
func (s strike) restoreConsul() bool {
	snapshot, restore := s.consul.Snapshot(), s.consul.Restore
	if s.chance(0, 2) {
		restore = s.consul.RestoreWithMembers
	}
	return s.until(func() {
		restore(snapshot)
		s.consulRestored.Store(new(time.Now()))
	})
}

// awaitRestoredSessions waits until the sessions that a restore has brought back have expired. One of them may have the
// leader's lock, and the limits on pauses do not hold before that is free.
func (w *world) awaitRestoredSessions() bool {
	if at := w.consulRestored.Load(); at != nil {
		pass(max(0, time.Until(at.Add(2*cluster.SessionTTL+cluster.DefaultLockDelay))))
	}
	return true
}

func (s strike) cutConsul() bool {
	p := s.victim.last()
	if s.chance(0, 3) {
		p.consul.LoseReplies(1 + s.variant%8)
		return true
	}
	return s.until(p.loseConsul())
}

// loseConsul makes the process's requests to Consul fail until the returned function is called.
func (p *process) loseConsul() (heal func()) {
	p.consul.Cut()
	return func() {
		if !p.dead.Load() {
			p.consul.Heal()
		}
	}
}
