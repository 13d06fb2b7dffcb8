package clustertest

import (
	"slices"
	"time"

	"github.com/quern-io/quern/cluster"
)

// testAnnounce changes a member's state repeatedly, for longer than its check TTL. The member's
// health check must keep passing throughout, and the member must keep its session and locks.
func testAnnounce(f *fixture) {
	n, other := f.joinWith("a", shortCheck, delay), f.join("b")
	n.holds(1, 2)
	f.eventually("the member's health check passes", func() bool { return slices.Contains(f.passing(other), "a") })
	stop := make(chan struct{})
	gaps := make(chan bool, 1)
	f.watchPassing(other, "a", stop, gaps)
	states := []cluster.State{cluster.Draining, cluster.Cordoned, cluster.Ready}
	for i := range 9 {
		state := states[i%len(states)]
		if err := n.Announce(f.ctx(), n.session, state); err != nil {
			f.Fatalf("announce %s: %v", state, err)
		}
		n.self.State, n.self.Passing = state, true
		f.eventually("the other member sees the announced state", func() bool {
			members, err := other.Members(f.ctx(), cluster.Watch{})
			if err != nil {
				f.Fatalf("members: %v", err)
			}
			return slices.Contains(members.List, n.self)
		})
		n.checkHeld(cluster.Done, 1, 2)
		if i%3 == 2 {
			timer := time.NewTimer(shortCheck / 2)
			<-timer.C
		}
	}
	close(stop)
	if <-gaps {
		f.Error("the member's health check failed during the announcements, want it to pass throughout")
	}
	n.acquire(cluster.Done, 1)
	if err := n.KeepAlive(f.ctx(), n.session); err != nil {
		f.Errorf("keep alive: %v", err)
	}
	if err := n.Leave(f.ctx(), n.session); err != nil {
		f.Fatalf("leave: %v", err)
	}
	f.wantErr("announce after leave", n.Announce(f.ctx(), n.session, cluster.Ready), cluster.ErrSessionLost)
	f.wantErr("announce without a session", other.Announce(f.ctx(), "", cluster.Ready), cluster.ErrSessionLost)
	if slices.Contains(f.passing(other), "a") {
		f.Error("the member is listed as passing after Leave and Announce, want it to stay removed")
	}
}

// watchPassing watches a member until stop is closed. It then sends true on gaps if the member's
// health check ever failed, and false otherwise.
func (f *fixture) watchPassing(a cluster.Authority, name string, stop <-chan struct{}, gaps chan<- bool) {
	ctx := f.ctx()
	go func() {
		gap := false
		for index := uint64(0); ; {
			members, err := a.Members(ctx, cluster.Watch{Index: index, Wait: shortCheck / 20})
			index = members.Index
			gap = gap || (err == nil && !slices.Contains(passing(members), name))
			select {
			case <-stop:
				gaps <- gap
				return
			default:
			}
		}
	}()
}
