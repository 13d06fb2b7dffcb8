package clustertest_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/cluster/clustertest"
	"github.com/quern-io/quern/internal/test/rig/bubble"
)

// A rig is a FakeConsul with two members, in a synctest bubble.
type rig struct {
	*testing.T

	consul *clustertest.FakeConsul
	a, b   *clustertest.Client
	as, bs cluster.Session
}

// newRig returns two members, a and b, whose health checks have a TTL of a minute and
// whose lock-delay is two seconds. Member a holds lock 1.
func newRig(t *testing.T) *rig {
	t.Helper()
	r := &rig{T: t, consul: clustertest.New()}
	r.a, r.b = r.consul.Connect("c", time.Minute), r.consul.Connect("c", time.Minute)
	r.as, r.bs = r.join(r.a, "a"), r.join(r.b, "b")
	if _, err := r.a.Create(t.Context(), []cluster.LockWrite{{Shard: 1}}); err != nil {
		t.Fatal(err)
	}
	r.want(cluster.Done, r.acquire(r.a, r.as))
	return r
}

func (r *rig) join(c *clustertest.Client, name string) cluster.Session {
	r.Helper()
	s, err := c.Join(r.Context(), cluster.Member{Name: name, Incarnation: cluster.NewIncarnation()}, 2*time.Second)
	if err != nil {
		r.Fatal(err)
	}
	return s
}

// lock reads lock 1 through a new client, so that the members' faults do not affect the
// read.
func (r *rig) lock() cluster.ShardLock {
	r.Helper()
	table, err := r.consul.Connect("c", 0).Table(r.Context(), cluster.Watch{})
	if err != nil {
		r.Fatal(err)
	}
	lock, _ := table.Lock(1)
	return lock
}

// acquire acquires lock 1 at its current index. It ignores the error, because the verdict also
// shows whether the call failed.
func (r *rig) acquire(c *clustertest.Client, s cluster.Session) cluster.Verdict {
	r.Helper()
	results, _ := c.Acquire(r.Context(), s, []cluster.LockWrite{{Shard: 1, Index: r.lock().Index}})
	return results[0].Verdict
}

func (r *rig) checkHeld(c *clustertest.Client, s cluster.Session) cluster.Verdict {
	r.Helper()
	results, _ := c.CheckHeld(r.Context(), s, []uint32{1})
	return results[0].Verdict
}

func (r *rig) want(want, got cluster.Verdict) {
	r.Helper()
	if got != want {
		r.Errorf("the verdict is %v, want %v", got, want)
	}
}

func (r *rig) wantErr(want, got error) {
	r.Helper()
	if !errors.Is(got, want) {
		r.Errorf("%v, want %v", got, want)
	}
}

func sleep(d time.Duration) {
	time.Sleep(d)
}

// TestLateWrite checks that a write that was abandoned while the server hung is executed when the
// server resumes, and that the write's index guard still applies.
func TestLateWrite(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newRig, func(_ *testing.T, r *rig) {
		before := r.lock()
		late := func(epoch uint64) {
			r.Helper()
			ctx, cancel := context.WithTimeout(r.Context(), time.Second)
			defer cancel()
			began := time.Now()
			results, err := r.a.Acquire(ctx, r.as, []cluster.LockWrite{{Shard: 1, Index: before.Index, Value: cluster.LockValue{Epoch: epoch}}})
			r.wantErr(cluster.ErrUnreachable, err)
			r.wantErr(context.DeadlineExceeded, err)
			r.want(cluster.Unknown, results[0].Verdict)
			if took := time.Since(began); took != time.Second {
				r.Errorf("given up after %v", took)
			}
		}
		r.consul.Stall()
		late(5)
		late(6) // this write expects the same index as the first write, so it must be rejected
		r.consul.Resume()
		if after := r.lock(); after.Value.Epoch != 5 || after.Index <= before.Index {
			r.Errorf("after the late writes: %+v, before %+v", after, before)
		}
	})
}

// TestStallLasts checks that sessions expire even while the server hangs.
func TestStallLasts(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newRig, func(_ *testing.T, r *rig) {
		r.consul.Stall()
		sleep(2*cluster.SessionTTL + time.Second)
		r.consul.Resume()
		if lock := r.lock(); lock.Holder != "" {
			r.Errorf("the lock is %+v", lock)
		}
		// The lock-delay started when the session ended, a second ago.
		s := r.join(r.b, "b")
		r.want(cluster.Delayed, r.acquire(r.b, s))
		sleep(time.Second)
		r.want(cluster.Done, r.acquire(r.b, s))
	})
}

func TestFaultsOfAClient(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newRig, func(_ *testing.T, r *rig) {
		r.a.Cut()
		_, err := r.a.CheckHeld(r.Context(), r.as, []uint32{1})
		r.wantErr(cluster.ErrUnreachable, err)
		r.want(cluster.Unknown, r.checkHeld(r.a, r.as))
		r.want(cluster.Gone, r.checkHeld(r.b, r.bs))
		r.a.Deny()
		_, err = r.a.CheckHeld(r.Context(), r.as, []uint32{1})
		r.wantErr(cluster.ErrDenied, err)
		r.want(cluster.Refused, r.checkHeld(r.a, r.as))
		r.a.Heal()
		r.want(cluster.Done, r.checkHeld(r.a, r.as))

		r.a.Stall()
		began := time.Now()
		r.want(cluster.Unknown, r.checkHeld(r.a, r.as))
		if took := time.Since(began); took != 5*time.Second {
			r.Errorf("an unbounded call took %v", took)
		}
		r.a.Resume()

		r.a.LoseReplies(1)
		release := []cluster.LockWrite{{Shard: 1, Index: r.lock().Index}}
		results, err := r.a.Release(r.Context(), r.as, release)
		r.wantErr(cluster.ErrUnreachable, err)
		r.want(cluster.Unknown, results[0].Verdict)
		if lock := r.lock(); lock.Holder != "" {
			r.Errorf("the lost reply's release was not carried out: %+v", lock)
		}
		r.want(cluster.Done, r.acquire(r.b, r.bs))
	})
}

// TestRestartOfTheServer checks that an outage shorter than the check TTL only makes requests
// fail. After a longer outage, all sessions end when the server restarts, and their lock-delays
// start at that moment.
func TestRestartOfTheServer(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newRig, func(_ *testing.T, r *rig) {
		watched := make(chan error)
		go func() {
			table, _ := r.b.Table(r.Context(), cluster.Watch{})
			_, err := r.b.Table(r.Context(), cluster.Watch{Index: table.Index, Wait: cluster.MaxWait})
			watched <- err
		}()
		synctest.Wait()
		r.consul.Stop()
		r.wantErr(cluster.ErrUnreachable, <-watched)
		r.want(cluster.Unknown, r.checkHeld(r.a, r.as))
		sleep(30 * time.Second)
		r.consul.Start()
		r.want(cluster.Done, r.checkHeld(r.a, r.as))

		r.consul.Stop()
		sleep(time.Hour)
		r.consul.Start()
		r.want(cluster.Gone, r.checkHeld(r.a, r.as))
		if err := r.a.KeepAlive(r.Context(), r.as); err != nil {
			r.wantErr(cluster.ErrSessionLost, err)
		}
		s := r.join(r.b, "b")
		r.want(cluster.Delayed, r.acquire(r.b, s))
		sleep(2 * time.Second)
		r.want(cluster.Done, r.acquire(r.b, s))
	})
}

func TestEmpty(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newRig, func(_ *testing.T, r *rig) {
		before, err := r.a.Table(r.Context(), cluster.Watch{})
		if err != nil {
			r.Fatal(err)
		}
		watched := make(chan cluster.Table)
		go func() {
			table, err := r.a.Table(r.Context(), cluster.Watch{Index: before.Index, Wait: cluster.MaxWait})
			if err != nil {
				r.Error(err)
			}
			watched <- table
		}()
		synctest.Wait()
		r.consul.Empty()
		if table := <-watched; !table.IndexReset || len(table.Locks) != 0 {
			r.Errorf("the table is %+v", table)
		}
		r.wantErr(cluster.ErrSessionLost, r.a.KeepAlive(r.Context(), r.as))
		members, err := r.a.Members(r.Context(), cluster.Watch{})
		if err != nil || len(members.List) != 0 {
			r.Errorf("members are %+v, %v", members, err)
		}
	})
}

// TestSessionWithoutRenewal checks that a session that is not renewed ends after two TTLs, even
// though its member's health check passes.
func TestSessionWithoutRenewal(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newRig, func(_ *testing.T, r *rig) {
		other := r.join(r.a, "a")
		for range 39 { // renew only the other session
			sleep(500 * time.Millisecond)
			if err := r.a.KeepAlive(r.Context(), other); err != nil {
				r.Fatal(err)
			}
		}
		r.want(cluster.Done, r.checkHeld(r.a, r.as))
		sleep(500 * time.Millisecond)
		r.want(cluster.Gone, r.checkHeld(r.a, r.as))
	})
}

// TestRequestsAreCounted checks that requests are counted, and that each request takes the
// configured latency.
func TestRequestsAreCounted(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newRig, func(_ *testing.T, r *rig) {
		r.consul.Latency = 10 * time.Millisecond
		shards := make([]uint32, 86)
		for i := range shards {
			shards[i] = uint32(i)
		}
		before, began := r.consul.Requests(), time.Now()
		if _, err := r.a.CheckHeld(r.Context(), r.as, shards); err != nil {
			r.Fatal(err)
		}
		if n, took := r.consul.Requests()-before, time.Since(began); n != 2 || took != 20*time.Millisecond {
			r.Errorf("%d requests in %v", n, took)
		}
		table, err := r.b.Table(r.Context(), cluster.Watch{})
		if err != nil {
			r.Fatal(err)
		}
		before = r.consul.Requests()
		if _, err := r.b.Table(r.Context(), cluster.Watch{Index: table.Index, Wait: time.Minute}); err != nil {
			r.Fatal(err)
		}
		if n := r.consul.Requests() - before; n != 1 {
			r.Errorf("a watch is %d requests", n)
		}
	})
}
