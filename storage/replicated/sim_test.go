package replicated

import (
	"bytes"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"math"
	"math/rand/v2"
	"os"
	"reflect"
	"runtime/debug"
	"slices"
	"strings"
	"testing"
	"testing/cryptotest"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/internal/test/rig/seeds"
	"github.com/quern-io/quern/internal/test/rig/tier"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/internal/payload"
)

// simShards is the number of shards of a simulated store.
const simShards = 3

// sim is a simulated group in which a seed determines every step: which message arrives, which
// disk finishes its work, which replica is partitioned or crashes, and what the shard owners do.
type sim struct {
	rng     *rand.Rand
	plant   plant
	members []*simMember
	flying  []*simMessage
	// This map marks the replicas on one side of a network partition.
	apart   map[uint64]bool
	owners  [simShards]*simOwner
	readers []simReader
	truth   [simShards]simTruth
	// This map records the entry at each index, as seen by the first replica that applied the
	// entry.
	log map[uint64]string
	// This map holds the index of each proposal that was applied.
	numbered map[header]uint64
	// committed is the highest commit index that any replica has had.
	committed uint64
	// freezes stops the clock of a leader behind the partition, so that it stays in office beside its successor.
	freezes  bool
	acked    int
	wrong    string
	origins  uint64
	lastID   uint64
	replaced int // number of directories lost
}

// A plant is an injected bug that the simulation must catch.
type plant int

const (
	sound plant = iota
	voteBeforeSync
	skippedEpochCheck
	takenTwice      // the leader accepts a resent proposal again
	proposedTooSoon // a proposal goes to a new leader while its old copy can still commit
	emptyDirVotes
	staleBarrier // the leader responds before it knows the commit index
	joinedLate   // a reader joins a barrier whose request has been sent
	noMajority   // the leader responds at once to a follower with which it is no majority
)

type simMember struct {
	disk    *memDisk
	core    *core // nil while the replica is down
	machine *machine
	saving  *save
	apply   *applying
}

type simMessage struct {
	*raftpb.Message
	image []byte // the content of a MsgSnap
}

// simOwner is a process that believes it owns a shard.
type simOwner struct {
	member   *simMember
	core     *core // identifies the process; a restart ends the ownership
	epoch    uint64
	value    string // the last known value
	commits  int
	proposal *proposal
	next     string // the value that the proposal writes; empty for a raise
}

// simReader waits for a barrier on a random replica.
type simReader struct {
	member  *simMember
	core    *core
	shard   uint32
	barrier *barrier
	// These fields say what had been acknowledged and committed when the reader joined the barrier.
	began     simTruth
	committed uint64
}

// simTruth records what callers have been told about a shard.
type simTruth struct {
	epoch uint64 // the highest acknowledged epoch
	asked uint64 // the highest requested epoch
	value string // the last acknowledged value
}

func newSim(seed uint64, n int, p plant) *sim {
	s := &sim{
		lastID: uint64(n), rng: rand.New(rand.NewPCG(seed, 2)), plant: p, apart: map[uint64]bool{},
		log: map[uint64]string{}, numbered: map[header]uint64{},
	}
	s.freezes = s.rng.IntN(2) == 0
	voters := []uint64{1, 2, 3, 4, 5}[:n:n]
	for _, id := range voters {
		s.members = append(s.members, &simMember{disk: newMemDisk(identity{[16]byte{1}, id, simShards}, voters...)})
	}
	for _, m := range s.members {
		s.start(m)
	}
	return s
}

func (s *sim) fail(format string, args ...any) {
	if s.wrong == "" {
		s.wrong = fmt.Sprintf(format, args...)
	}
}

func (s *sim) start(m *simMember) {
	s.origins++
	log := slog.New(slog.DiscardHandler)
	if os.Getenv("QUERN_TEST_LOG") != "" {
		log = logger().With(slog.Uint64("self", m.disk.id.member))
	}
	var limits Limits
	if s.plant == sound && s.rng.IntN(2) == 0 {
		limits = Limits{InflightMessages: 1 + s.rng.Uint32N(4), AppendBytes: 1 + s.rng.Uint32N(500), ApplyBytes: 1 + s.rng.Uint32N(500)}
	}
	c, err := newCore(m.disk, s.origins<<32, limits, log)
	if err != nil {
		s.fail("start: %v", err)
		return
	}
	if s.plant == sound {
		c.age = int64(s.origins%2) * (math.MaxInt32 - 20)
		m.disk.backlogged.Store(s.origins%3 == 0)
	}
	m.core = c
	m.saving = nil
	m.apply = nil
	c.membership.wanted, c.membership.lostTicks = s.ids(), math.MaxInt
	m.machine = newMachine(m.disk, func(change *raftpb.ConfChangeV2) *raftpb.ConfState { return c.raw.ApplyConfChange(change) })
	s.flush(m)
}

func (s *sim) crash(m *simMember) {
	m.core = nil
	m.disk = m.disk.crash()
	if s.plant == emptyDirVotes && s.rng.IntN(2) == 0 {
		m.disk = newMemDisk(m.disk.id, 1, 2, 3)
	}
}

// ids returns the ids of the replicas that belong to the cluster.
func (s *sim) ids() []uint64 {
	ids := make([]uint64, len(s.members))
	for i, m := range s.members {
		ids[i] = m.disk.id.member
	}
	return ids
}

// replace wipes a replica's directory, but only if all other replicas have recorded on disk that
// every replica is a voter. Acknowledged data and the configuration are only guaranteed to be on a
// majority of the disks, so only one disk may be lost at a time.
func (s *sim) replace(lost *simMember) {
	ids := slices.Sorted(slices.Values(s.ids()))
	if len(ids) < 3 || slices.ContainsFunc(s.members, func(m *simMember) bool {
		now := m.disk.states.Members
		return m != lost && (!m.disk.knows() || !slices.Equal(slices.Sorted(slices.Values(now.GetVoters())), ids) || len(now.GetVotersOutgoing()) > 0)
	}) {
		return
	}
	s.lastID++
	s.replaced++
	lost.core, lost.disk = nil, newMemDisk(identity{lost.disk.id.cluster, s.lastID, simShards})
	s.start(lost)
	for _, m := range s.members {
		if m.core != nil {
			m.core.membership.wanted = s.ids()
		}
	}
}

// flush collects a replica's pending work and sends its messages.
func (s *sim) flush(m *simMember) {
	if s.plant == staleBarrier {
		m.core.appliedTerm = m.core.term
	}
	m.core.flush()
	for _, out := range m.core.messages {
		s.send(m, out)
	}
	m.core.messages = nil
	s.committed = max(s.committed, m.core.raw.BasicStatus().GetCommit())
	s.readers = slices.DeleteFunc(s.readers, s.finished)
}

func (s *sim) send(m *simMember, out *raftpb.Message) {
	flying := &simMessage{}
	if out.GetType() == raftpb.MsgSnap {
		i, err := m.disk.Image()
		if err != nil {
			s.fail("image: %v", err)
			return
		}
		out = &raftpb.Message{
			Type: out.Type, From: out.From, To: out.To, Term: out.Term, Snapshot: &raftpb.Snapshot{Metadata: i.Meta()},
		}
		flying.image, _ = io.ReadAll(i)
		m.core.hold(out.GetTo(), i.Meta().GetIndex())
	}
	b, err := proto.Marshal(out)
	flying.Message = &raftpb.Message{}
	if err != nil || proto.Unmarshal(b, flying.Message) != nil {
		s.fail("a message cannot be encoded")
		return
	}
	s.flying = append(s.flying, flying)
}

func (s *sim) member(id uint64) *simMember {
	for _, m := range s.members {
		if m.disk.id.member == id {
			return m
		}
	}
	return nil
}

// deliver delivers one message, roughly in order, or drops it.
func (s *sim) deliver(loss int) {
	if len(s.flying) == 0 {
		return
	}
	i := 0
	if s.rng.IntN(4) == 0 {
		i = s.rng.IntN(min(len(s.flying), 10))
	}
	f := s.flying[i]
	if s.rng.IntN(50) > 0 { // one message in 50 stays in flight, so that it arrives twice
		s.flying = slices.Delete(s.flying, i, i+1)
	}
	if f.GetType() == raftpb.MsgSnap && s.plant == sound && loss > 0 && s.rng.IntN(20) > 0 { // a transfer may outlast its term
		if !slices.Contains(s.flying, f) {
			s.flying = append(s.flying, f)
		}
		return
	}
	m := s.member(f.GetTo())
	lost := m == nil || m.core == nil || s.apart[f.GetTo()] != s.apart[f.GetFrom()] || s.rng.IntN(100) < loss
	if from := s.member(f.GetFrom()); f.GetType() == raftpb.MsgSnap && from != nil && from.core != nil {
		from.core.raw.ReportSnapshot(f.GetTo(), map[bool]raft.SnapshotStatus{true: raft.SnapshotFailure, false: raft.SnapshotFinish}[lost])
	}
	switch {
	case lost:
	case f.GetType() == raftpb.MsgSnap:
		image, err := m.disk.Receive(nil, f.GetSnapshot().GetMetadata(), bytes.NewReader(f.image)) //nolint:staticcheck // a disk in memory needs no context
		if err != nil {
			s.fail("receive: %v", err)
			return
		}
		m.core.install(m.core.readdress(f.Message), image)
		s.flush(m)
	default:
		if s.plant == takenTwice {
			clear(m.core.admissions)
			if f.GetType() == raftpb.MsgProp {
				f.Index = new(uint64(1))
			}
		}
		if now := m.core.raw.BasicStatus(); s.plant == noMajority && f.GetType() == raftpb.MsgReadIndex &&
			now.RaftState == raft.StateLeader && m.core.appliedTerm == now.GetTerm() {
			m.core.respond(f.Message, now.HardState)
		}
		m.core.step(f.Message)
		if m.core.unfit != nil {
			s.fail("member %d: %v", m.disk.id.member, m.core.unfit)
			return
		}
		s.flush(m)
	}
}

// work lets a replica's disk start or finish one piece of work.
func (s *sim) work(m *simMember) {
	c := m.core
	switch {
	case c.bundles.waiting && s.rng.IntN(4) == 0:
		c.endWait()
		s.flush(m)
	case m.saving != nil && s.rng.IntN(2) == 0:
		s.save(m)
	case m.apply != nil:
		a := m.apply
		m.apply = nil
		for _, e := range a.entries {
			s.applyEntry(m, a, e)
		}
		c.appliedAll(a)
		s.flush(m)
		s.checkConfiguration(m)
	case c.maySave(false):
		m.saving = c.nextSave()
	case len(c.applies) > 0:
		m.apply, c.applies = c.applies[0], c.applies[1:]
	}
}

// checkConfiguration compares raft's configuration with the configuration on disk, unless a
// snapshot is waiting to be installed.
func (s *sim) checkConfiguration(m *simMember) {
	hasImage := func(s *save) bool { return s != nil && s.image != nil }
	if hasImage(m.saving) || slices.ContainsFunc(m.core.saves, hasImage) {
		return
	}
	if running, stored := m.core.configuration(), storedConfiguration(m.disk.states.Members); !running.Equal(stored) {
		s.fail("member %d runs with %+v and has %+v on disk", m.disk.id.member, running, stored)
	}
}

func (s *sim) save(m *simMember) {
	done := m.saving
	m.saving = nil
	voted := s.plant == voteBeforeSync && done.sync && len(done.entries) == 0
	if voted {
		done.sync = false
	}
	if done.image != nil {
		if err := m.disk.Install(done.image); err != nil {
			s.fail("install: %v", err)
		}
	}
	if done.hard != nil || len(done.entries) > 0 {
		if err := m.disk.Save(done.hard, done.entries, done.sync); err != nil {
			s.fail("save: %v", err)
		}
	}
	m.core.saved(done)
	s.flush(m)
	if voted && s.rng.IntN(2) == 0 { // crash right after a vote, to expose the voteBeforeSync bug
		s.crash(m)
		s.start(m)
	}
}

func (s *sim) applyEntry(m *simMember, a *applying, e *raftpb.Entry) {
	o, err := m.machine.decide(e)
	if err != nil {
		s.fail("decide: %v", err)
		return
	}
	if s.plant == skippedEpochCheck && o.kind == kindCommit && o.verdicts[0].Status == storage.Fenced {
		b, _, _ := payload.CutBatch(e.GetData()[headerSize:])
		m.machine.effects.batches = append(m.machine.effects.batches, b)
		o.verdicts[0] = storage.Verdict{}
	}
	what := fmt.Sprintf("%d %x %v", e.GetTerm(), e.GetData(), o.verdicts)
	if was, found := s.log[e.GetIndex()]; found && was != what {
		s.fail("entry %d is %s at member %d, and %s elsewhere", e.GetIndex(), what, m.disk.id.member, was)
	}
	s.log[e.GetIndex()] = what
	if index, found := s.numbered[o.header]; found && index != e.GetIndex() && o.kind != 0 {
		s.fail("proposal %v counts at %d and at %d", o.header, index, e.GetIndex())
	}
	s.numbered[o.header] = e.GetIndex()
	if err := m.disk.Apply(e.GetIndex(), e.GetTerm(), &m.machine.effects); err != nil {
		s.fail("apply: %v", err)
	}
	if o.origin == m.core.proposals.origin {
		a.outcomes = append(a.outcomes, o)
	}
}

// use lets a shard's owner take its next step, or lets another process take the shard
// over.
func (s *sim) use(shard uint32) {
	o := s.owners[shard]
	switch {
	case o == nil || o.core != o.member.core || s.rng.IntN(60) == 0:
		m := s.members[s.rng.IntN(len(s.members))]
		if m.core == nil {
			return
		}
		o = &simOwner{member: m, core: m.core}
		s.owners[shard] = o
		s.raise(shard, o)
	case o.proposal != nil:
		s.settled(shard, o)
	default:
		o.commits++
		o.next = fmt.Sprintf("%d/%d", o.epoch, o.commits)
		batch := storage.Batch{Shard: shard, Epoch: o.epoch, Records: []storage.Record{
			{Key: []byte("last"), Value: []byte(o.next)}, {Key: []byte(o.next), Value: []byte(o.value)},
		}}
		o.proposal = newProposal(payload.AppendBatch(header{kind: kindCommit}.append(nil), &batch))
		o.proposal.busy = s.rng.IntN(4) > 0
		o.core.propose(o.proposal)
	}
	if o.core == o.member.core {
		s.flush(o.member)
	}
}

func (s *sim) raise(shard uint32, o *simOwner) {
	truth := &s.truth[shard]
	truth.asked++
	o.epoch, o.next = truth.asked, ""
	o.proposal = newProposal(appendRaise(header{kind: kindRaise}.append(nil), &storage.Raise{Shard: shard, Epoch: o.epoch}))
	o.core.propose(o.proposal)
}

// settled checks a proposal's outcome, if the outcome is known.
func (s *sim) settled(shard uint32, o *simOwner) {
	p := o.proposal
	select {
	case <-p.done:
	default:
		if s.rng.IntN(100) > 0 {
			return
		}
		if p.leave() == waiting && o.next != "" {
			o.proposal = nil // the commit was refused, so the owner continues
			return
		}
		s.raise(shard, o)
		return
	}
	o.proposal = nil
	truth := &s.truth[shard]
	switch {
	case p.err != nil:
		s.raise(shard, o)
	case o.next == "":
		if !p.outcome.raised[0].OK {
			s.owners[shard] = nil
			return
		}
		truth.epoch = max(truth.epoch, o.epoch)
		o.value = s.read(shard, o.member)
		s.contains(shard, o.member, truth.value, "the next owner")
	case p.outcome.verdicts[0].Status == storage.Done:
		s.acked++
		o.value, truth.value = o.next, o.next
	default:
		s.owners[shard] = nil
	}
}

// addReader lets a reader join a barrier on a replica, unless the replica is down.
func (s *sim) addReader(m *simMember) {
	if m.core == nil {
		return
	}
	b, _ := m.core.barriers.join()
	if asked := m.core.barriers.asked; s.plant == joinedLate && asked != nil {
		b = asked
	}
	shard := s.rng.Uint32N(simShards)
	s.readers = append(s.readers, simReader{m, m.core, shard, b, s.truth[shard], s.committed})
	s.flush(m)
}

// finished reports whether a reader's barrier has passed, or its replica has crashed. At the moment when a barrier passes,
// the replica must have everything that was committed before the reader joined.
func (s *sim) finished(r simReader) bool {
	if r.core != r.member.core {
		return true
	}
	if !isClosed(r.barrier.done) {
		return false
	}
	if applied := r.member.disk.Applied(); applied < r.committed {
		s.fail("member %d: a barrier passes at entry %d after %d was committed", r.core.self, applied, r.committed)
	}
	if now := r.member.disk.Row(r.shard).Epoch; now < r.began.epoch {
		s.fail("shard %d: a barrier confirms epoch %d after %d was acknowledged", r.shard, now, r.began.epoch)
	}
	s.contains(r.shard, r.member, r.began.value, "a barrier")
	return true
}

func (s *sim) read(shard uint32, m *simMember) string { return m.disk.states.Records[shard]["last"] }

// contains checks that the given value is the shard's latest value or one of its earlier
// values.
func (s *sim) contains(shard uint32, m *simMember, value, who string) {
	records := m.disk.states.Records[shard]
	seen := map[string]bool{}
	for at := records["last"]; at != value; at = records[at] {
		if at == "" || seen[at] {
			s.fail("shard %d at member %d: %s lacks %q, which was acknowledged, behind %q",
				shard, m.disk.id.member, who, value, records["last"])
			return
		}
		seen[at] = true
	}
}

func (s *sim) tick() {
	for _, m := range s.members {
		if m.core == nil || (s.freezes && s.apart[m.core.self] && m.core.leader == m.core.self) {
			continue
		}
		if s.rng.IntN(10) > 0 {
			if s.plant == proposedTooSoon {
				m.core.proposals.reached(m.core.term)
			}
			m.core.tick()
			s.flush(m)
		}
	}
}

// trouble injects one random event, such as a partition, a crash, a restart or a checkpoint.
func (s *sim) trouble() {
	m := s.members[s.rng.IntN(len(s.members))]
	switch n := s.rng.IntN(23); {
	case n < 5:
		clear(s.apart)
	case n < 9:
		s.apart[m.disk.id.member] = true
	case n < 12 && m.core != nil:
		s.crash(m)
	case n == 12:
		for _, m := range s.members {
			if m.core != nil {
				s.crash(m)
			}
		}
	case n == 13:
		s.replace(m)
	case n == 19 && m.core != nil:
		m.core.gone(m.core.leader) // whether or not the leader has really ended
		s.flush(m)
	case n == 20:
		for _, m := range s.members {
			if m.core != nil && m.core.resign() {
				s.flush(m)
			}
		}
	case n > 20 && m.core != nil: // a leader keeps one follower, whose barriers it may be unable to confirm
		clear(s.apart)
		s.apart[m.core.self], s.apart[m.core.leader] = true, true
	case n < 16:
		m.disk.checkpoint(uint64(s.rng.IntN(20)))
	default:
		for _, m := range s.members {
			if m.core == nil {
				s.start(m)
			}
		}
	}
}

func (s *sim) step(troubled bool) {
	switch n := s.rng.IntN(1000); {
	case n < 30:
		s.tick()
	case n < 32 && troubled:
		s.trouble()
	case n < 450:
		// A fixed rate would be too low for the heartbeats of five replicas that all repeat their requests.
		for range 1 + len(s.flying)/100 {
			s.deliver(map[bool]int{true: 3}[troubled])
		}
	case n < 850:
		if m := s.members[s.rng.IntN(len(s.members))]; m.core != nil {
			s.work(m)
		}
	case n < 880:
		s.addReader(s.members[s.rng.IntN(len(s.members))])
	default:
		s.use(s.rng.Uint32N(simShards))
	}
}

// run runs the simulation and returns a description of the first violation, or "".
func (s *sim) run(steps int) (wrong string) {
	defer func() {
		if r := recover(); r != nil {
			wrong = fmt.Sprintf("raft: %v\n%s", r, debug.Stack())
		}
	}()
	for range steps {
		s.step(true)
		if s.wrong != "" {
			return s.wrong
		}
	}
	// Bring all replicas back, and check that they converge.
	clear(s.apart)
	for _, m := range s.members {
		if m.core == nil {
			s.start(m)
		}
	}
	for range 100 {
		for range 400 {
			s.step(false)
		}
		if s.wrong != "" || s.same() {
			break
		}
	}
	if s.wrong == "" && !s.same() {
		s.fail("the copies differ, or nothing goes on:\n%s", s.status())
	}
	for i := 0; i < 30_000 && len(s.readers) > 0; i++ {
		s.tickAndWork()
	}
	if len(s.readers) > 0 {
		s.fail("a barrier of member %d never passes:\n%s", s.readers[0].core.self, s.status())
	}
	for shard := range uint32(simShards) {
		s.contains(shard, s.members[0], s.truth[shard].value, "the end")
	}
	return s.wrong
}

// This method lets the replicas settle and then compares their copies.
func (s *sim) same() bool {
	for range 3000 {
		s.tickAndWork()
		first := s.members[0].disk.states
		if first.Index == uint64(len(s.log))+1 && // the first entry has index 2
			!slices.ContainsFunc(s.members, func(m *simMember) bool { return m.disk.states.Index != first.Index }) {
			return !slices.ContainsFunc(s.members, func(m *simMember) bool {
				return !reflect.DeepEqual(m.disk.states.Rows, first.Rows) || !slices.EqualFunc(m.disk.states.Records, first.Records, maps.Equal)
			})
		}
	}
	return false
}

func (s *sim) status() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%d applied, %d messages under way\n", len(s.log)+1, len(s.flying))
	for _, m := range s.members {
		now := m.core.raw.Status()
		fmt.Fprintf(&b, "member %d: applied %d, log from %d to %d, %d saves, %d applications, %v %v\n", m.disk.id.member,
			m.disk.states.Index, m.disk.log.index+1, m.disk.log.last(), len(m.core.saves), len(m.core.applies), m.saving != nil, now)
	}
	return b.String()
}

func (s *sim) tickAndWork() {
	if s.rng.IntN(30) == 0 {
		s.tick()
	}
	s.deliver(0)
	s.work(s.members[s.rng.IntN(len(s.members))])
}

// TestSimulation runs groups under many faults.
func TestSimulation(t *testing.T) {
	runs, acked, replaced := 0, 0, 0
	for seed := range seeds.Each(t, tier.Size(12, 200)) {
		cryptotest.SetGlobalRandom(t, seed)
		s := newSim(seed, []int{3, 5, 3, 1}[seed%4], sound)
		if wrong := s.run(8000); wrong != "" {
			t.Fatal(wrong)
		}
		runs++
		acked += s.acked
		replaced += s.replaced
	}
	t.Logf("%d commits, %d directories lost", acked, replaced)
	if acked < 20*runs {
		t.Errorf("only %d commits in %d runs", acked, runs)
	}
}
