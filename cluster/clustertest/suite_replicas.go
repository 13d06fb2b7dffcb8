package clustertest

import (
	"maps"
	"slices"

	"github.com/quern-io/quern/cluster"
)

// testReplicas checks that a replica's entry stays stored under the name of the replica's node,
// whichever connection wrote the entry.
func testReplicas(f *fixture) {
	a, b := f.connect(), f.connect()
	founders := [cluster.MaxFounders]uint64{1 << 63, 2}
	if _, err := a.Establish(f.ctx(), cluster.Record{Shards: 64, Store: "replicated", Founders: founders}); err != nil {
		f.Fatalf("establish: %v", err)
	}
	const odd = "node/1?x=%2F#"
	want := map[string]cluster.Replica{odd: {ID: 1<<64 - 1, Addr: "[::1]:7411", Filled: true, Founder: 1 << 63, Zone: "east"}, "b": {ID: 2, Addr: "b:1"}}
	for node, r := range want {
		if err := a.PutReplica(f.ctx(), node, r); err != nil {
			f.Fatalf("PutReplica for node %s: %v", node, err)
		}
	}
	table := f.table(b)
	if !maps.Equal(table.Replicas, want) || table.Record == nil || table.Record.Founders != founders {
		f.Errorf("the replicas are %+v, want %+v; the record is %+v, want it to keep its founders", table.Replicas, want, table.Record)
	}
	want["b"] = cluster.Replica{ID: 3, Addr: "b:1"}
	for node, r := range map[string]cluster.Replica{"b": want["b"], odd: {}, "never": {}} {
		if err := b.PutReplica(f.ctx(), node, r); err != nil {
			f.Fatalf("PutReplica for node %s: %v", node, err)
		}
	}
	delete(want, odd)
	if got := f.table(a).Replicas; !maps.Equal(got, want) {
		f.Errorf("the replicas are %+v after one was replaced and one removed, want %+v", got, want)
	}
}

// testCandidates checks that candidates are in the table for as long as their sessions live.
func testCandidates(f *fixture) {
	all := []cluster.Candidate{
		{Node: "a", ID: 9, ClusterID: [16]byte{1}, Shards: 64, Restored: 5}, {Node: "b", ID: 1 << 63}, {Node: "c", ID: 1}, {Node: "c", ID: 2},
	}
	sessions := make([]cluster.Session, len(all))
	connections := make([]cluster.Authority, len(all))
	for i := range all {
		connections[i] = f.connect()
		var err error
		if sessions[i], err = connections[i].Stand(f.ctx(), "", all[i]); err != nil || sessions[i] == "" {
			f.Fatalf("Stand for candidate %d = %q, %v; want a session", i, sessions[i], err)
		}
	}
	want := func(what string, want []cluster.Candidate) {
		f.Helper()
		if got := f.table(connections[0]).Candidates; !slices.Equal(got, want) {
			f.Errorf("%s, the candidates are %+v, want %+v", what, got, want)
		}
	}
	want("after registration", all)
	for i, s := range sessions {
		if again, err := connections[i].Stand(f.ctx(), s, all[i]); again != s || err != nil {
			f.Errorf("renewing with Stand returned %q, %v; want the same session", again, err)
		}
	}
	want("after renewal", all)
	before := f.table(connections[0])
	for range 2 { // withdrawing twice is not an error
		if err := connections[1].Withdraw(f.ctx(), sessions[1]); err != nil {
			f.Fatalf("withdraw: %v", err)
		}
	}
	if t, err := connections[0].Table(f.ctx(), cluster.Watch{Index: before.Index, Wait: suiteTimeout}); err != nil || len(t.Candidates) != 3 {
		f.Errorf("the watch returned %+v, %v after one candidate withdrew; want three candidates", t.Candidates, err)
	}
	f.server.EndSession(f, sessions[2])
	want("after one withdrew and another's session ended", []cluster.Candidate{all[0], all[3]})
	_, err := connections[2].Stand(f.ctx(), sessions[2], all[2])
	f.wantErr("Stand with a session that has ended", err, cluster.ErrSessionLost)
	if err := connections[2].Withdraw(f.ctx(), ""); err != nil {
		f.Errorf("Withdraw without a session: %v", err)
	}
}
