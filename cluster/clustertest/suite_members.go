package clustertest

import (
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/quern-io/quern/cluster"
)

// testEstablish checks that the first cluster record is kept, whatever settings later nodes ask
// for.
func testEstablish(f *fixture) {
	a := f.connect()
	if table := f.table(a); table.Record != nil {
		f.Fatalf("the table has the record %+v before Establish, want none", table.Record)
	}
	want := cluster.Record{ClusterID: [16]byte{7}, Store: "postgres", Shards: 64, LockDelay: 3 * time.Second, Base: 1 << 60, Format: 1, Protocol: 1}
	first, err := a.Establish(f.ctx(), want)
	if err != nil || first.Index == 0 {
		f.Fatalf("the first Establish = %+v, %v; want a record with a non-zero index", first, err)
	}
	index := first.Index
	first.Index = 0
	if first != want {
		f.Errorf("the first Establish returned %+v, want %+v", first, want)
	}
	want.Index = index
	for _, own := range []cluster.Record{{}, {Shards: 64, LockDelay: time.Second, Base: 1}, {Protocol: 2}} {
		if got, err := f.connect().Establish(f.ctx(), own); got != want || err != nil {
			f.Errorf("Establish(%+v) = %+v, %v; want the existing record", own, got, err)
		}
	}
	for _, own := range []cluster.Record{{Shards: 128}, {Store: "memory"}, {ClusterID: [16]byte{8}}, {Format: 2}} {
		_, err := a.Establish(f.ctx(), own)
		f.wantErr("Establish with an incompatible record", err, cluster.ErrRecord)
	}
	if table := f.table(a); table.Record == nil || *table.Record != want {
		f.Errorf("the table has the record %+v, want the first record that was established", table.Record)
	}
	_, err = f.server.Connect(f, f.name+"-other", 0).Establish(f.ctx(), cluster.Record{Shards: 3})
	f.wantErr("Establish with an invalid number of shards", err, cluster.ErrRecord)

	want.Restored, want.Rewritten = 5, 6
	if got, err := a.Establish(f.ctx(), want); err != nil || got.Restored != 5 || got.Rewritten != 6 {
		f.Errorf("Establish with the record's index = %+v, %v; want the new record", got, err)
	}
	want.Restored++
	_, err = a.Establish(f.ctx(), want)
	f.wantErr("Establish with the index of a replaced record", err, cluster.ErrRecord)
}

func testEstablishAtOnce(f *fixture) {
	var (
		mu    sync.Mutex
		found = map[cluster.Record]bool{}
	)
	together(8, func(int) {
		record, err := f.connect().Establish(f.ctx(), cluster.Record{Base: 5})
		if err != nil {
			f.Errorf("establish: %v", err)
		}
		mu.Lock()
		defer mu.Unlock()
		found[record] = true
	})
	if len(found) != 1 {
		f.Errorf("concurrent calls to Establish returned %d different records, want one: %v", len(found), found)
	}
}

// testApart checks that each cluster sees only its own data, even if one cluster's name is a
// prefix of another's.
func testApart(f *fixture) {
	var nodes []*node
	names := []string{f.name, f.name + "-a"}
	for i, name := range names {
		f.name = name
		n := f.join("a")
		if _, err := n.Establish(f.ctx(), cluster.Record{Shards: 64 << i}); err != nil {
			f.Fatalf("establish: %v", err)
		}
		n.holds(1)
		nodes = append(nodes, n)
	}
	for i, n := range nodes {
		table := f.table(n)
		if lock, _ := table.Lock(1); table.Record == nil || table.Record.Shards != 64<<i || len(table.Locks) != 1 || lock.Holder != n.session {
			f.Errorf("the table of cluster %s is %+v, want only that cluster's record and lock", names[i], table)
		}
		members, err := n.Members(f.ctx(), cluster.Watch{})
		if err != nil || len(members.List) != 1 || members.List[0].Incarnation != n.self.Incarnation {
			f.Errorf("Members of cluster %s = %+v, %v; want only that cluster's member", names[i], members.List, err)
		}
	}
}

func testMembers(f *fixture) {
	b, a := f.join("b"), f.join("a")
	var members cluster.Members
	f.eventually("both members pass their health checks", func() bool {
		var err error
		members, err = a.Members(f.ctx(), cluster.Watch{})
		if err != nil || members.Index == 0 {
			f.Fatalf("Members = %+v, %v; want a non-zero index and no error", members, err)
		}
		return len(passing(members)) == 2
	})
	a.self.Passing, b.self.Passing = true, true
	if want := []cluster.Member{a.self, b.self}; !slices.Equal(members.List, want) {
		f.Errorf("members are %+v, want %+v", members.List, want)
	}
	// Another incarnation of the same node is a separate member.
	again := f.join("a")
	f.eventually("all three members pass their health checks", func() bool { return len(f.passing(b)) == 3 })
	if err := again.Leave(f.ctx(), again.session); err != nil {
		f.Fatalf("leave: %v", err)
	}
	f.eventually("only the first two members are listed as passing", func() bool { return slices.Equal(f.passing(b), []string{"a", "b"}) })
	if err := again.Leave(f.ctx(), again.session); err != nil {
		f.Errorf("leave again: %v", err)
	}
	f.wantErr("keep alive after leave", again.KeepAlive(f.ctx(), again.session), cluster.ErrSessionLost)
	// A process that joins twice is listed once.
	session, err := a.Join(f.ctx(), a.self, delay)
	if err != nil || session == a.session {
		f.Errorf("the second Join returned session %q (the first returned %q) and error %v, want a new session", session, a.session, err)
	}
	if got := f.passing(b); len(got) != 2 {
		f.Errorf("the passing members are %v after one joined again, want two", got)
	}
}

// testOrderOfProcesses checks that the processes of one node are listed in the order in which they
// first joined.
func testOrderOfProcesses(f *fixture) {
	var nodes []*node
	var want []cluster.Incarnation
	for range 6 {
		n := f.join("a")
		nodes, want = append(nodes, n), append(want, n.self.Incarnation)
	}
	first := nodes[0]
	first.self.State = cluster.Cordoned
	if _, err := first.Join(f.ctx(), first.self, delay); err != nil {
		f.Fatalf("join again: %v", err)
	}
	var got []cluster.Incarnation
	f.eventually("the first process is listed as cordoned", func() bool {
		members, err := first.Members(f.ctx(), cluster.Watch{})
		if err != nil {
			f.Fatalf("members: %v", err)
		}
		got = nil
		for _, m := range members.List {
			got = append(got, m.Incarnation)
		}
		return slices.ContainsFunc(members.List, func(m cluster.Member) bool { return m.State == cluster.Cordoned })
	})
	if !slices.Equal(got, want) {
		f.Errorf("the processes are listed as %v, want %v", got, want)
	}
}

func (f *fixture) passing(a cluster.Authority) []string {
	f.Helper()
	members, err := a.Members(f.ctx(), cluster.Watch{})
	if err != nil {
		f.Fatalf("members: %v", err)
	}
	return passing(members)
}

func testMemberNames(f *fixture) {
	names := []string{"host.example.org", "../../up?x=1#%41", `q"uote\`, "~!@$&'()*+,;=:[]{}|^`<>"}
	for _, name := range names {
		n := f.join(name)
		n.self.Addr = "[::1]:7411"
		if _, err := n.Join(f.ctx(), n.self, delay); err != nil {
			f.Fatalf("%q: join: %v", name, err)
		}
		if err := n.KeepAlive(f.ctx(), n.session); err != nil {
			f.Errorf("%q: keep alive: %v", name, err)
		}
		f.eventually("the member is listed with its new address", func() bool {
			members, err := n.Members(f.ctx(), cluster.Watch{})
			if err != nil {
				f.Fatalf("members: %v", err)
			}
			n.self.Passing = true
			return slices.Contains(members.List, n.self)
		})
		if err := n.Leave(f.ctx(), n.session); err != nil {
			f.Errorf("%q: leave: %v", name, err)
		}
	}
	f.eventually("all members have left", func() bool { return len(f.passing(f.connect())) == 0 })
}

// testCheckEnds lets a member's check expire. The member's locks become free and can be acquired
// again after the lock-delay, and the member's old session is no longer usable.
func testCheckEnds(f *fixture) {
	silent, other := f.joinWith("silent", shortCheck, delay), f.join("other")
	silent.holds(1, 2)
	f.eventually("the locks are free", func() bool {
		table := f.table(other)
		lock, _ := table.Lock(1)
		if lock.Value.Epoch != 1001 || lock.Value.Owner != silent.self.Incarnation {
			f.Fatalf("the lock's value is %+v, want it to keep epoch 1001 and the silent member as its owner", lock.Value)
		}
		return lock.Holder == ""
	})
	f.eventually("the silent member's health check fails", func() bool { return slices.Equal(f.passing(other), []string{"other"}) })
	silent.checkHeld(cluster.Gone, 1, 2)
	f.eventually("Acquire reports that the session is lost", func() bool {
		results, err := silent.Acquire(f.ctx(), silent.session, silent.writes(1, 2))
		for _, r := range results {
			// During the lock-delay, an authority may report Delayed without checking the session.
			// The shards' verdicts may differ, because the delay may end partway through the call.
			if r.Verdict != cluster.Refused && r.Verdict != cluster.Delayed {
				f.Fatalf("Acquire with a lost session: shard %d has verdict %v (error %v), want refused or delayed", r.Shard, r.Verdict, err)
			}
		}
		return errors.Is(err, cluster.ErrSessionLost)
	})
	session, err := silent.Join(f.ctx(), silent.self, delay)
	if err != nil || session == silent.session {
		f.Fatalf("the second Join returned session %q (the first returned %q) and error %v, want a new session", session, silent.session, err)
	}
	silent.session = session
	f.eventually("a new session can acquire the locks", func() bool {
		if err := silent.KeepAlive(f.ctx(), silent.session); err != nil {
			f.Fatalf("keep alive: %v", err)
		}
		results, err := silent.Acquire(f.ctx(), silent.session, silent.writes(1, 2))
		return err == nil && results[0].Verdict == cluster.Done && results[1].Verdict == cluster.Done
	})
}

// testSessions checks that Sessions omits a member that has lost its session, even once the
// member's health check is passing again.
func testSessions(f *fixture) {
	silent, other := f.joinWith("silent", shortCheck, delay), f.join("other")
	left := f.join("left")
	if err := left.Leave(f.ctx(), left.session); err != nil {
		f.Fatalf("leave: %v", err)
	}
	sessions := func() map[cluster.Incarnation]bool {
		alive, err := other.Sessions(f.ctx())
		if err != nil {
			f.Fatalf("sessions: %v", err)
		}
		return alive
	}
	if alive := sessions(); len(alive) != 2 || !alive[silent.self.Incarnation] || !alive[other.self.Incarnation] {
		f.Errorf("the live sessions are %v, want the sessions of the two members that have not left", alive)
	}
	f.eventually("the silent member's session has ended", func() bool { return !sessions()[silent.self.Incarnation] })
	f.eventually("the silent member's health check passes again", func() bool {
		if err := silent.KeepAlive(f.ctx(), silent.session); err != nil && !errors.Is(err, cluster.ErrSessionLost) {
			f.Fatalf("keep alive: %v", err)
		}
		return slices.Contains(f.passing(other), "silent")
	})
	if alive := sessions(); len(alive) != 1 {
		f.Errorf("the live sessions are %v after the health check passed again, want exactly one", alive)
	}
	if _, err := silent.Join(f.ctx(), silent.self, delay); err != nil {
		f.Fatalf("join again: %v", err)
	}
	if !sessions()[silent.self.Incarnation] {
		f.Error("Sessions omits the member that joined again, want it listed")
	}
}

// testKeepAlive keeps a member alive for longer than its check TTL.
func testKeepAlive(f *fixture) {
	n := f.joinWith("a", shortCheck, delay)
	n.holds(1)
	ticker := time.NewTicker(shortCheck / 10)
	defer ticker.Stop()
	for range 15 {
		<-ticker.C
		if err := n.KeepAlive(f.ctx(), n.session); err != nil {
			f.Fatalf("keep alive: %v", err)
		}
	}
	n.checkHeld(cluster.Done, 1)
	if got := f.passing(n); !slices.Equal(got, []string{"a"}) {
		f.Errorf("the passing members are %v, want [a]", got)
	}
	f.server.EndSession(f, n.session)
	f.eventually("KeepAlive reports that the session is lost", func() bool {
		<-ticker.C
		err := n.KeepAlive(f.ctx(), n.session)
		if err != nil {
			f.wantErr("keep alive", err, cluster.ErrSessionLost)
		}
		return err != nil
	})
	f.wantErr("keep alive without a session", n.KeepAlive(f.ctx(), ""), cluster.ErrSessionLost)
}

// testChallenge checks that tables and excerpts show the challenge with the index of its write. A
// challenge that is repeated after an answer must differ from the first one.
func testChallenge(f *fixture) {
	a, member := f.connect(), cluster.NewIncarnation()
	var last cluster.Challenge
	for _, to := range []cluster.Incarnation{member, member, {}, member} {
		index, err := a.PutChallenge(f.ctx(), to)
		if err != nil || (to != last.Member && index <= last.Index) {
			f.Fatalf("PutChallenge(%v) after %v = %d, %v; want a higher index", to, last, index, err)
		}
		last = cluster.Challenge{Member: to, Index: index}
		excerpt, err := a.Excerpt(f.ctx(), nil)
		if whole := f.table(a); err != nil || whole.Challenge != last || excerpt.Challenge != last {
			f.Fatalf("the table has %v and the excerpt has %v (error %v), want %v", whole.Challenge, excerpt.Challenge, err, last)
		}
	}
}

// testEndSession ends another member's session. The lock-delay applies to its shard but not to the
// leader's lock, and its health check keeps passing.
func testEndSession(f *fixture) {
	a, b := f.joinWith("a", steadyCheck, cluster.MaxLockDelay), f.join("b")
	a.holds(1)
	if leads, err := a.Lead(f.ctx(), a.session); !leads {
		f.Fatalf("the first member does not lead: %v", err)
	}
	for range 2 {
		if err := b.EndSession(f.ctx(), a.session); err != nil {
			f.Fatal(err)
		}
	}
	a.checkHeld(cluster.Gone, 1)
	if leads, err := b.Lead(f.ctx(), b.session); !leads {
		f.Errorf("the second member does not lead: %v", err)
	}
	results, err := b.Acquire(f.ctx(), b.session, b.writes(1))
	if err != nil || results[0].Verdict != cluster.Delayed {
		f.Errorf("Acquire = %v, %v; want the verdict delayed", results, err)
	}
	if passing := f.passing(b); len(passing) != 2 {
		f.Errorf("the checks of %v are passing, want both", passing)
	}
}
