package clustertest

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/cluster"
)

// Server is an authority under test, along with the actions that an operator can take on the
// authority. The methods report failures to t.
type Server interface {
	// Connect returns a new process's connection to a cluster. A checkTTL of zero means
	// cluster.DefaultCheckTTL.
	Connect(t testing.TB, name string, checkTTL time.Duration) cluster.Authority
	// DeleteLock deletes the key of a lock.
	DeleteLock(t testing.TB, name string, shard uint32)
	// EndSession ends a session without its holder's knowledge.
	EndSession(t testing.TB, s cluster.Session)
	// Save returns a function that restores the current state.
	Save(t testing.TB) (restore func(t testing.TB))
}

// Target is the implementation that the suite runs against.
type Target struct {
	// Start returns an empty server that stops when the test ends.
	Start func(t testing.TB) Server
	// Virtual runs each test in a testing/synctest bubble with its own server. If Virtual is
	// false, most tests share one server, and each test uses its own cluster.
	Virtual bool
}

// tests is the suite. A test whose alone field is set affects the whole server, so it runs on a
// separate server.
var tests = []struct {
	name  string
	alone bool
	run   func(*fixture)
}{
	{"Establish", false, testEstablish},
	{"EstablishAtOnce", false, testEstablishAtOnce},
	{"Apart", false, testApart},
	{"Members", false, testMembers},
	{"MemberNames", false, testMemberNames},
	{"CheckEnds", false, testCheckEnds},
	{"Sessions", false, testSessions},
	{"Challenge", false, testChallenge},
	{"EndSession", false, testEndSession},
	{"KeepAlive", false, testKeepAlive},
	{"Announce", false, testAnnounce},
	{"Locks", false, testLocks},
	{"LockValues", false, testLockValues},
	{"AcquireIsGuarded", false, testAcquireIsGuarded},
	{"ReleaseIsGuarded", false, testReleaseIsGuarded},
	{"Race", false, testRace},
	{"NoSession", false, testNoSession},
	{"LockDelay", false, testLockDelay},
	{"ReleaseHasNoDelay", false, testReleaseHasNoDelay},
	{"DeletedLock", false, testDeletedLock},
	{"Watch", false, testWatch},
	{"TableIndex", false, testTableIndex},
	{"Excerpt", false, testExcerpt},
	{"WatchMembers", false, testWatchMembers},
	{"OrderOfProcesses", false, testOrderOfProcesses},
	{"Contexts", false, testContexts},
	{"Lead", false, testLead},
	{"Placement", false, testPlacement},
	{"Record", false, testRecord},
	{"Orders", false, testOrders},
	{"Replicas", false, testReplicas},
	{"Candidates", false, testCandidates},
	{"RestoreBringsBack", true, testRestoreBringsBack},
	{"RestoreDropsDelay", true, testRestoreDropsDelay},
	{"Emptied", true, testEmptied},
}

// Run runs the suite as parallel subtests.
func Run(t *testing.T, target Target) {
	t.Helper()
	var shared Server
	if !target.Virtual {
		shared = target.Start(t)
	}
	for i, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			name := fmt.Sprintf("test-%d", i)
			if target.Virtual {
				synctest.Test(t, func(t *testing.T) {
					test.run(&fixture{T: t, server: target.Start(t), name: name})
				})
				return
			}
			server := shared
			if test.alone {
				server = target.Start(t)
			}
			test.run(&fixture{T: t, server: server, name: name})
		})
	}
}

const (
	// suiteTimeout bounds every wait in a test. Like all durations here, it is much longer than a
	// busy machine needs for a few calls.
	suiteTimeout = 30 * time.Second
	// steadyCheck is the TTL of a health check that must not expire during a test. shortCheck is
	// the TTL to use if a test waits for the check to expire.
	steadyCheck = time.Minute
	shortCheck  = 4 * time.Second
	// delay is the lock-delay of sessions in most tests.
	delay = time.Second
	// pollEvery is how often a test checks the condition that it is waiting for.
	pollEvery = 20 * time.Millisecond
)

// fixture is one test's cluster, with helpers that fail the test on an error.
type fixture struct {
	*testing.T

	server Server
	name   string
}

func (f *fixture) connect() cluster.Authority { return f.server.Connect(f, f.name, steadyCheck) }

// ctx returns a context with a timeout, so that no call can hang the tests.
func (f *fixture) ctx() context.Context {
	ctx, cancel := context.WithTimeout(f.Context(), suiteTimeout)
	f.Cleanup(cancel)
	return ctx
}

// node is a member with its session.
type node struct {
	cluster.Authority

	f       *fixture
	self    cluster.Member
	session cluster.Session
}

func newMember(name string) cluster.Member {
	return cluster.Member{
		Name: name, Incarnation: cluster.NewIncarnation(), Addr: "127.0.0.1:7411", HTTP: "127.0.0.1:7412", Protocol: 1,
		Kinds: "Account," + strings.Repeat("long.Name,", 100) + "Cart", Features: "feeds,tasks", OnLeader: true,
	}
}

// join adds a member whose check does not expire during the test.
func (f *fixture) join(name string) *node { return f.joinWith(name, steadyCheck, delay) }

func (f *fixture) joinWith(name string, checkTTL, lockDelay time.Duration) *node {
	f.Helper()
	n := &node{Authority: f.server.Connect(f, f.name, checkTTL), f: f, self: newMember(name)}
	session, err := n.Join(f.ctx(), n.self, lockDelay)
	if err != nil || session == "" {
		f.Fatalf("Join of %s = %q, %v; want a session", name, session, err)
	}
	n.session = session
	return n
}

func (f *fixture) table(a cluster.Authority) cluster.Table {
	f.Helper()
	table, err := a.Table(f.ctx(), cluster.Watch{})
	if err != nil {
		f.Fatalf("table: %v", err)
	}
	if table.Index == 0 {
		f.Fatal("the table's index is 0, want a positive index")
	}
	return table
}

// eventually waits until the given condition is true.
func (f *fixture) eventually(what string, holds func() bool) {
	f.Helper()
	ctx := f.ctx()
	ticker := time.NewTicker(pollEvery)
	defer ticker.Stop()
	for !holds() {
		select {
		case <-ticker.C:
		case <-ctx.Done():
			f.Fatalf("timed out waiting until %s", what)
		}
	}
}

// writes returns a LockWrite for each shard, at the lock's current index. The epoch is the shard's
// number plus 1000.
func (n *node) writes(shards ...uint32) []cluster.LockWrite {
	n.f.Helper()
	table := n.f.table(n)
	locks := make([]cluster.LockWrite, len(shards))
	for i, shard := range shards {
		lock, _ := table.Lock(shard)
		locks[i] = cluster.LockWrite{
			Shard: shard, Index: lock.Index,
			Value: cluster.LockValue{Epoch: uint64(shard) + 1000, Owner: n.self.Incarnation},
		}
	}
	return locks
}

func (n *node) create(shards ...uint32) {
	n.f.Helper()
	results, err := n.Create(n.f.ctx(), n.writes(shards...))
	n.f.want("create", results, err, shards, cluster.Done)
}

func (n *node) acquire(want cluster.Verdict, shards ...uint32) []cluster.Result {
	n.f.Helper()
	results, err := n.Acquire(n.f.ctx(), n.session, n.writes(shards...))
	n.f.want("acquire", results, err, shards, want)
	return results
}

func (n *node) release(want cluster.Verdict, shards ...uint32) {
	n.f.Helper()
	results, err := n.Release(n.f.ctx(), n.session, n.writes(shards...))
	n.f.want("release", results, err, shards, want)
}

func (n *node) checkHeld(want cluster.Verdict, shards ...uint32) {
	n.f.Helper()
	results, err := n.CheckHeld(n.f.ctx(), n.session, shards)
	n.f.want("check", results, err, shards, want)
}

// holds creates the locks of the given shards and acquires them for the node.
func (n *node) holds(shards ...uint32) {
	n.f.Helper()
	n.create(shards...)
	n.acquire(cluster.Done, shards...)
}

// want checks that all shards have the same verdict.
func (f *fixture) want(what string, results []cluster.Result, err error, shards []uint32, want cluster.Verdict) {
	f.Helper()
	if err != nil {
		f.Fatalf("%s: %v", what, err)
	}
	f.wantEach(what, results, shards, func(uint32) cluster.Verdict { return want })
}

// wantEach checks the order and the verdicts of the results. It also checks that a result has an
// index if and only if the write succeeded.
func (f *fixture) wantEach(what string, results []cluster.Result, shards []uint32, want func(uint32) cluster.Verdict) {
	f.Helper()
	if len(results) != len(shards) {
		f.Fatalf("%s: got %d results, want %d (one per shard)", what, len(results), len(shards))
	}
	for i, r := range results {
		if r.Shard != shards[i] || r.Verdict != want(shards[i]) {
			f.Errorf("%s: the result for shard %d has verdict %v and names shard %d, want verdict %v and the same shard", what, shards[i], r.Verdict, r.Shard, want(shards[i]))
		}
		if written := r.Verdict == cluster.Done && what != "check"; (r.Index != 0) != written {
			f.Errorf("%s: shard %d has verdict %v and index %d, want a non-zero index if and only if the lock was written", what, r.Shard, r.Verdict, r.Index)
		}
	}
	if f.Failed() {
		f.FailNow()
	}
}

func (f *fixture) wantErr(what string, err, want error) {
	f.Helper()
	if !errors.Is(err, want) {
		f.Errorf("%s: got error %v, want %v", what, err, want)
	}
}

// shardRange returns the shards in the range [from, to).
func shardRange(from, to uint32) []uint32 {
	var shards []uint32
	for s := from; s < to; s++ {
		shards = append(shards, s)
	}
	return shards
}

// together runs f in n concurrent goroutines and waits for them.
func together(n int, f func(i int)) {
	var wg sync.WaitGroup
	for i := range n {
		wg.Go(func() { f(i) })
	}
	wg.Wait()
}

// passing returns the names of the passing members.
func passing(members cluster.Members) []string {
	var names []string
	for _, m := range members.List {
		if m.Passing {
			names = append(names, m.Name)
		}
	}
	return slices.Clip(names)
}
