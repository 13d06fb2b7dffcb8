package node_test

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/node"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// wrongClock is a time of day that a test can set.
type wrongClock struct{ ahead atomic.Int64 }

func (c *wrongClock) set(ahead time.Duration) { c.ahead.Store(int64(ahead)) }

func (c *wrongClock) now() time.Time { return time.Now().Add(time.Duration(c.ahead.Load())) }

type alarm struct {
	Rung   bool
	Result string
}

var (
	alarmTime  = grains.Write[int, int64]("Alarm", "Time")
	alarmSet   = grains.Write[time.Duration, int]("Alarm", "Set")
	alarmRing  = grains.Write[int, int]("Alarm", "Ring")
	alarmState = grains.Read[int, alarm]("Alarm", "State")
	alarms     = grains.New("Alarm",
		grains.OnWrite(alarmTime, func(_ *alarm, t *grains.Turn, _ int) (int64, error) { return t.Now().UnixMilli(), nil }),
		grains.OnWrite(alarmSet, func(_ *alarm, t *grains.Turn, after time.Duration) (int, error) {
			alarmRing.Send(t, t.Key(), 0, grains.After(after))
			return 0, nil
		}),
		grains.OnWrite(alarmRing, func(a *alarm, _ *grains.Turn, _ int) (int, error) {
			a.Rung = true
			return 0, nil
		}),
		grains.OnRead(alarmState, func(a *alarm, _ *grains.View, _ int) (alarm, error) { return *a, nil }),
	)
)

func openWithClock(t *testing.T, now func() time.Time, kinds ...*grains.Kind) *node.Node {
	t.Helper()
	cfg := node.Config{Store: node.StoreMemory, Kinds: kinds}
	n, err := node.OpenIn(t.Context(), cfg, node.Environment{Store: faultstore.Durable(2), TimeOfDay: now})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = n.Close(context.Background()) })
	return n
}

// leadOf returns how far the time of a grain is ahead of the true time.
func leadOf(t *testing.T, n *node.Node, key string) time.Duration {
	t.Helper()
	at, err := alarmTime.Call(t.Context(), n, key, 0)
	if err != nil {
		t.Fatal(err)
	}
	return time.Until(time.UnixMilli(at))
}

func alertsOf(t *testing.T, n *node.Node) (alerts string) {
	t.Helper()
	activity, err := n.Activity(t.Context(), nil)
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range activity.GetFindings() {
		alerts += f.GetAlert() + " "
	}
	return alerts
}

func TestSlowClockIsCorrected(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var c wrongClock
		c.set(-10 * time.Minute)
		n := openWithClock(t, c.now, alarms)
		if _, err := alarmSet.Call(t.Context(), n, "k", 5*time.Minute); err != nil {
			t.Fatal(err)
		}
		c.set(0)
		time.Sleep(time.Second)
		if lead := leadOf(t, n, "k"); lead.Abs() > time.Millisecond {
			t.Errorf("the grain's time is off by %v", lead)
		}
		if a, err := alarmState.Call(t.Context(), n, "k", 0); !a.Rung || err != nil {
			t.Errorf("the reminder is overdue: %v", err)
		}
	})
}

// TestShardsOfANodeAgreeOnTheTime makes each reading of the clock late by another amount, as the scheduler does.
// If the shards disagreed, an index of times could list a later call before an earlier one.
func TestShardsOfANodeAgreeOnTheTime(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var (
			c        wrongClock
			readings atomic.Int64
		)
		late := func() time.Time { return c.now().Add(-time.Duration(readings.Add(1)%7) * time.Millisecond) }
		n := openWithClock(t, late, alarms)
		for _, ahead := range []time.Duration{0, time.Hour} {
			c.set(ahead)
			time.Sleep(time.Second)
			first := leadOf(t, n, "k")
			if (first - ahead).Abs() > 10*time.Millisecond {
				t.Errorf("the clock is %v ahead, but the grain's time %v", ahead, first)
			}
			for key := range 20 {
				if lead := leadOf(t, n, fmt.Sprint(key)); lead != first {
					t.Errorf("with the clock %v ahead, the times of two grains differ by %v", ahead, lead-first)
					break
				}
			}
		}
	})
}

func TestSmallStepsOfTheClockDoNotAddUp(t *testing.T) {
	t.Parallel()
	for _, steps := range [][]int{{-101, -100}, {-60, -60, -60, -60, -60}, {-150, 150, 100}, {60, 60, 60}} {
		synctest.Test(t, func(t *testing.T) {
			var c wrongClock
			n := openWithClock(t, c.now, alarms)
			var ahead time.Duration
			for _, step := range steps {
				ahead += time.Duration(step) * time.Millisecond
				c.set(ahead)
				time.Sleep(5 * time.Second)
			}
			if off := leadOf(t, n, "k") - ahead; off.Abs() > 101*time.Millisecond {
				t.Errorf("after steps of %d ms, the grain's time is off by %v", steps, off)
			}
		})
	}
}

// TestJumpOfTheClockSparesLocks checks that a lease lasts as long as its holder expects, who measures it on
// a monotonic clock.
func TestJumpOfTheClockSparesLocks(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var c wrongClock
		n := openWithClock(t, c.now)
		acquires := func(owner string) bool {
			request := &quernv1.LockServiceAcquireRequest{Key: "job", Owner: owner, Ttl: durationpb.New(time.Minute)}
			reply := new(quernv1.LockServiceAcquireResponse)
			if err := n.Invoke(t.Context(), &handles.Operation{Method: invoke.LockAcquire, Key: "job", Request: request, Reply: reply}); err != nil {
				t.Fatal(err)
			}
			return reply.GetHeld()
		}
		if !acquires("ann") {
			t.Fatal("a free lock was not granted")
		}
		c.set(time.Hour)
		time.Sleep(59 * time.Second)
		if acquires("bob") {
			t.Fatal("the lease ended early")
		}
		time.Sleep(2 * time.Second)
		if !acquires("bob") {
			t.Error("the lease has not ended")
		}
	})
}

// TestFastClockIsCorrected checks that the time of grains never goes back, and that the node reports
// its lead until it has lost it.
func TestFastClockIsCorrected(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var c wrongClock
		c.set(20 * time.Second)
		n := openWithClock(t, c.now, alarms)
		c.set(0)
		if alerts := alertsOf(t, n); !strings.Contains(alerts, "QuernStoredTimeAhead") {
			t.Errorf("the node reports only %q", alerts)
		}
		var last time.Time
		for range 500 {
			time.Sleep(3 * time.Millisecond)
			now := time.Now().Add(leadOf(t, n, "k"))
			if now.Before(last) {
				t.Fatalf("the time went back by %v", last.Sub(now))
			}
			last = now
		}
		time.Sleep(200 * time.Second)
		if lead := leadOf(t, n, "k"); lead < 0 || lead > 100*time.Millisecond {
			t.Errorf("the grain's time is off by %v", lead)
		}
		if alerts := alertsOf(t, n); alerts != "" {
			t.Errorf("the node still reports %q", alerts)
		}
	})
}

func TestJumpOfTheClockSparesRunningTasks(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		start := grains.Write[int, int]("Job", "Start")
		work := grains.NewTask[int, int]("Job", "Work")
		ended := make(chan error, 10)
		jobs := grains.New("Job",
			grains.OnWrite(start, func(_ *int, t *grains.Turn, _ int) (int, error) {
				work.Start(t, 0)
				return 0, nil
			}),
			grains.OnTask(work, func(t *grains.TaskTurn, _ int) (int, error) {
				time.Sleep(3 * time.Second)
				ended <- t.Err()
				return 0, nil
			}, func(*int, *grains.Turn, grains.Result[int, int]) error { return nil }),
		)
		var c wrongClock
		n := openWithClock(t, c.now, jobs)
		if _, err := start.Call(t.Context(), n, "k", 0); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Second)
		c.set(time.Hour)
		if err := <-ended; err != nil {
			t.Errorf("the attempt was ended with %v", err)
		}
	})
}

// TestOneWrongClockInACluster lets the clock of one member jump ahead. Its shards must not follow. When
// it loses them during a pause of the other members, the others must take them, and the status must not
// count them until then.
func TestOneWrongClockInACluster(t *testing.T) {
	t.Parallel()
	inMembers(t, node.StoreReplicated, func(w *members) {
		w.kinds = []*grains.Kind{alarms}
		all := w.openAll("", "", "")
		w.clocks[3].set(365 * 24 * time.Hour)
		w.pass(15 * time.Second)
		for key := range 20 {
			if lead := leadOf(w.T, all[0].Node, fmt.Sprint(key)); lead.Abs() > time.Second {
				w.Fatalf("the time of grain %d is off by %v", key, lead)
			}
		}
		if alerts := alertsOf(w.T, all[0].Node); !strings.Contains(alerts, "QuernClockOff") {
			w.Errorf("the cluster reports only %q", alerts)
		}

		served := func() (shards float64) {
			for _, p := range all {
				shards += p.Metrics().GetOrCreateGauge("quern_lease_shards", nil).Get()
			}
			return shards
		}
		resume1, resume2 := all[0].Host.Pause(), all[1].Host.Pause()
		w.pass(7 * time.Second)
		resume1()
		resume2()
		for range 60 {
			w.pass(500 * time.Millisecond)
			status, err := all[0].Status(w.Context())
			if err != nil || float64(status.GetShardsOwned()) > served() {
				w.Errorf("%v shards are served, but the status counts %d: %v", served(), status.GetShardsOwned(), err)
				break
			}
		}
		w.pass(30 * time.Second)
		if served() != 4 {
			w.Errorf("only %v shards are served", served())
		}
	})
}

func TestStatusNamesTheLeader(t *testing.T) {
	t.Parallel()
	inMembers(t, node.StoreReplicated, func(w *members) {
		all := w.openAll("", "", "")
		status, err := all[0].Status(w.Context())
		if err != nil {
			w.Fatal(err)
		}
		var leaders []*quernv1.ClusterNode
		for i, n := range status.GetNodes() {
			if n.GetLeadsStore() {
				leaders = append(leaders, n)
			}
			if gauge := all[i].Metrics().GetOrCreateGauge("quern_store_leader", nil).Get(); (gauge == 1) != n.GetLeadsStore() {
				w.Errorf("the gauge is %v on %v", gauge, n)
			}
		}
		if len(leaders) != 1 {
			w.Errorf("the leaders are %v", leaders)
		}
	})
}
