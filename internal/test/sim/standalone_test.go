package sim_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/internal/hidden"
	"github.com/quern-io/quern/internal/test/rig/faultstream"
	"github.com/quern-io/quern/internal/test/rig/replay"
	"github.com/quern-io/quern/internal/test/rig/seeds"
	"github.com/quern-io/quern/internal/test/rig/tier"
)

// This file has the plans, the faults and the run of a standalone node.

const (
	// standaloneSeeds is the first seed of a standalone node. All lower seeds have clusters.
	standaloneSeeds = 10_000_000_000
	// standaloneStorm is the length of the period in which a standalone node's faults begin.
	standaloneStorm = 4 * time.Second
	// longestDowntime is so short that a waiter keeps its position in a lock's queue.
	longestDowntime = 3 * time.Second
	// longPatience is a timeout within which every call gets through faulty streams.
	longPatience = 20 * time.Minute
	// latestFrame is longer than the streams can delay or replay a frame.
	latestFrame = 3 * time.Minute
	// sessionExpiry is longer than an unused session lasts.
	sessionExpiry = 70 * time.Minute

	repeatedNumber path = "repeat of a numbered write"
	inlineCommand  path = "command in a batch on the memory store"
)

// standaloneSettings are the settings that only a standalone node has.
type standaloneSettings struct {
	connections int  // of each client
	lastCut     bool // the power is cut before the checks
	bug         bug
}

var (
	processFaults = []*fault{
		{"kill", strike.kill},
		{"power cut", strike.cutPower},
		{"power cut within a write", strike.cutPowerWithinWrite},
		{"restart", strike.restart},
	}
	failCommits    = fault{"failing commits", func(s strike) bool { return s.during(&s.victim.disk.failingCommits) }}
	forgetSessions = fault{"forgotten sessions", strike.forgetSessions}
	closeClient    = fault{"closed client", strike.closeClient}
)

// TestStandalone runs the seeds of a standalone node in the test's own process.
func TestStandalone(t *testing.T) {
	replay.SkipIfLeftToOverlay(t)
	taken := make(map[path]int)
	fixed := fixedStandalones
	if tier.Race { // only a third of the seeds run
		fixed *= 3
	}
	for seed := range seeds.Each(t, tier.Size(fixed, 400)) {
		r := runLogged(t, drawPlan(standaloneSeeds+seed%standaloneSeeds), runQuickly)
		for p, n := range r.Taken {
			taken[p] += n
		}
	}
	// Without these paths, which most suitable runs take, the checks would pass for the wrong reason.
	for _, p := range []path{
		repeatedNumber, inlineCommand, jointCommit, messageAhead, carriedMessage, passedWait, overflowedMessage, mergedPage, peekedRow, stampedPoll,
	} {
		if taken[p] == 0 && os.Getenv(seeds.Variable) == "" && !t.Failed() {
			t.Errorf("no run has had a %s", p)
		}
	}
	t.Logf("paths: %v", taken)
}

func drawStandalonePlan(seed uint64) plan {
	const ms = time.Millisecond
	d := newDice(seed, 0)
	p := plan{
		seed: seed, variations: drawVariations(seed),
		nodes: 1, maxNodes: 1, shards: oneOf[uint32](d, 1, 4, 4), resident: 8,
		latency: ms, syncTime: oneOf(d, ms, 5*ms), thinkTime: oneOf(d, 100*ms, 300*ms), accounts: 3, processors: oneOf(d, 1, 2),
	}
	p.mail.Chain = runawayChain
	p = p.withInboxes().withJobGraphs()
	p.standalone = &standaloneSettings{connections: 1 + d.IntN(3), lastCut: d.oneIn(2) && !p.uses(memoryStore)}
	p.schedule = drawStandaloneSchedule(d, p)
	if p.uses(expiredSessions) {
		p.secondSchedule = drawStandaloneSchedule(d, p)
	}
	if p.uses(wrongClocks) {
		p = p.withClockFaults(standaloneStorm)
	}
	if p.uses(continuousBackup) {
		p = p.withContinuousBackup(standaloneStorm)
	}
	if p.uses(readOnlyPeriod) {
		p = p.withReadOnly(standaloneStorm)
	}
	return p
}

func drawStandaloneSchedule(d dice, p plan) []event {
	events := []event{} // not nil, even if it stays empty
	add := func(n int, kinds ...*fault) {
		for range n {
			events = append(events, event{
				at: d.upTo(standaloneStorm), lasts: d.upTo(oneOf(d, longestDowntime/10, longestDowntime)),
				kind: oneOf(d, kinds...), variant: d.IntN(1 << 10),
			})
		}
	}
	if !p.uses(memoryStore) {
		add(1+d.IntN(4), processFaults...)
	}
	if p.uses(failingCommits) {
		add(4, &failCommits)
	}
	if p.uses(lostSessions) {
		add(6, &forgetSessions)
	}
	if p.uses(closedClients) {
		add(4, &forgetSessions, &closeClient)
	}
	slices.SortFunc(events, byTime)
	return events
}

func (p plan) has(kind *fault) bool {
	return slices.ContainsFunc(p.schedule, func(e event) bool { return e.kind == kind })
}

// keepsSessions reports whether all sessions of a standalone node's clients survive.
func (p plan) keepsSessions() bool {
	return !p.has(&forgetSessions) && !p.has(&closeClient) && p.secondSchedule == nil
}

// forgetSessions makes the node forget several recent sessions, as if they had expired.
func (s strike) forgetSessions() (happened bool) {
	d := newDice(uint64(s.variant), 0)
	for range 1 + d.IntN(8) {
		n, all := s.victim.running(), s.streams.Sessions()
		if n != nil && len(all) > 0 {
			session := oneOf(d, all[max(0, len(all)-2*len(clientIPs)):]...)
			n.CloseSession(session.Shard, session.ID, func(uint64, error) {})
			happened = true
		}
		pass(d.upTo(30 * time.Millisecond))
	}
	return happened
}

// closeClient replaces a client, and closes it while workers use it.
func (s strike) closeClient() bool {
	c := s.connectStandalone()
	if c == nil {
		return false
	}
	_ = s.load.replace(s.variant%len(clientIPs), c).Close()
	return true
}

// connectStandalone returns a new client of the standalone node, or nil after a violation.
func (w *world) connectStandalone() (c *client.Client) {
	err := poll(progressBound, 10*time.Millisecond, func(ctx context.Context) (err error) {
		c, err = hidden.Of[client.Client]().Over(ctx, w.streams.Open, client.Options{Connections: w.standalone.connections})
		return err
	})
	if err != nil {
		w.violate("a client does not connect: %v", err)
	}
	return c
}

func newStandaloneLoad(w *world) *load {
	l := &load{world: w, payments: newPayments(w), transactions: newTransactions(w)}
	for range clientIPs {
		l.clients = append(l.clients, w.connectStandalone())
	}
	l.workloads = []workload{newCounters(w), &registers{world: w, workers: 6}}
	if w.uses(wrongClocks) {
		l.workloads = append(l.workloads, newGrainTimes(w))
	}
	if w.shards > 1 && !w.uses(memoryStore) {
		l.workloads = append(l.workloads, &messageChains{world: w})
	}
	if w.uses(graphsOfJobs) {
		l.workloads = append(l.workloads, &jobGraphs{world: w})
	}
	if w.uses(floodsOfMessages) {
		l.workloads = append(l.workloads, &floods{world: w})
	}
	keepsQueues := w.keepsSessions() && !w.has(&failCommits) && !w.uses(narrowAdmission)
	if keepsQueues {
		l.workloads = append(l.workloads, &lockWaiters{world: w})
	}
	if !keepsQueues || w.continuous != nil {
		l.workloads = append(l.workloads, l.payments)
	}
	if w.continuous != nil || (w.shards > 1 && !keepsQueues) {
		l.workloads = append(l.workloads, l.transactions)
	}
	if w.uses(rushedWaits) {
		l.workloads = append(l.workloads, &waitingCalls{world: w})
	}
	if w.uses(standaloneQueries) {
		l.workloads = append(l.workloads, newDialed(w, &indexes{world: w}))
	}
	return l
}

// dialed gives a workload its own client, which reaches a standalone node over the network. The other clients have only
// streams, so they can neither watch nor follow changes.
type dialed struct {
	workload

	load *load // has only that client
}

func newDialed(w *world, use workload) dialed {
	c := w.connect(newDice(w.seed, 1), client.Options{Dial: w.network.Host(clientIPs[0]).Dial})
	return dialed{use, &load{world: w, clients: []*client.Client{c}}}
}

func (d dialed) client() *client.Client { return d.load.clients[0] }

func (d dialed) operate(k *worker) {
	d.workload.operate(&worker{dice: k.dice, load: d.load, client: d.client()})
}

func (d dialed) check(*client.Client) bool { return d.workload.check(d.client()) }

// runStandalone is like run, for a standalone node. A second phase begins after the clients' sessions
// have expired.
func (w *world) runStandalone() {
	w.streams = faultstream.New(w.seed, faultstream.Rough())
	w.streams.Calm()
	m := w.machines[0]
	m.join(true)
	if !w.eventually("the node starts", m.started) || !w.beginPast() {
		return
	}
	w.load = newStandaloneLoad(w)
	if w.failed() {
		return
	}
	if w.standalonePhase(w.schedule) && w.secondSchedule != nil {
		pass(sessionExpiry)
		w.standalonePhase(w.secondSchedule)
	}
	if w.failed() {
		fmt.Fprintln(w.output, w.streams.Schedule())
	}
	// Nothing may be left running; see runHere.
	for _, c := range w.load.clients {
		_ = c.Close()
	}
	for _, use := range w.load.workloads {
		if d, ok := use.(dialed); ok {
			_ = d.client().Close()
		}
	}
	m.last().terminate()
	w.streams.Close()
	pass(time.Minute)
}

// standalonePhase is like phase, for a standalone node.
func (w *world) standalonePhase(schedule []event) bool {
	m, l := w.machines[0], w.load
	if w.uses(roughStreams) {
		w.streams.Disturb()
	}
	l.start()
	end := time.Now().Add(standaloneStorm)
	w.storm(schedule)
	pass(time.Until(end) + time.Second)
	w.streams.Calm()
	w.log.Info("the last fault is over")
	if !w.eventually("the node runs", m.started) || !w.endReadOnly() || !l.stop() {
		return false
	}
	if w.uses(roughStreams) {
		pass(latestFrame)
	}
	if w.standalone.lastCut {
		m.last().crash(newDice(w.seed, 10).IntN(keepAll))
		m.start()
	}
	return w.eventually("the node runs", m.started) && l.check() && w.endTargetOutage() && l.checkPast()
}

// started succeeds if the machine's node is running.
func (m *machine) started(context.Context) error {
	if m.running() == nil {
		return errors.New(m.name + " has not started")
	}
	return nil
}
