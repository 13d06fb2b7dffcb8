package telemetry

import (
	"maps"
	"strconv"
	"testing"
	"time"

	"github.com/quern-io/quern/failure"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

func TestParkedCallIsAWaitAndNoLatency(t *testing.T) {
	t.Parallel()
	var a Recorder
	a.AddCall(time.Second, &Call{Represents: 1, Took: time.Millisecond, Kind: "lock", Key: "free"})
	for _, key := range []string{"busy", "past"} {
		a.AddCall(time.Second, &Call{Represents: 1, Took: time.Minute, Kind: "lock", Key: key, Parked: true})
	}
	out := &quernv1.NodeActivity{Waits: []*quernv1.KeyWaits{{Kind: "lock", Key: "busy", Waiting: 3, Longest: 2}}}
	a.Report(time.Second, out)
	if out.GetSlowest() == 0 || out.GetSlowest() > 0.01 {
		t.Errorf("the slowest call took %v s, want about 1 ms", out.GetSlowest())
	}
	waits := out.GetWaits()
	if len(waits) != 2 || waits[0].GetWaiting() != 3 || waits[0].GetAverage() == 0 || waits[1].GetKey() != "past" {
		t.Errorf("got the waits %v", waits)
	}
}

func TestKindsHaveRatesWithoutHotKeys(t *testing.T) {
	t.Parallel()
	var a Recorder
	a.AddCall(0, &Call{Represents: 1, Kind: "lock", Key: "nightly"})
	for i := range 10 * capacity {
		a.AddKey(0, "counter", strconv.Itoa(i), 1, true)
	}
	out := new(quernv1.NodeActivity)
	a.Report(0, out)
	if got, want := out.GetKindOperations(), (map[string]float64{"counter": 10 * capacity, "lock": 1}); !maps.Equal(got, want) {
		t.Errorf("got the rates %v, want %v", got, want)
	}
	a.Report(24*time.Hour, out)
	if got, want := out.GetKindOperations(), (map[string]float64{"counter": 0, "lock": 0}); !maps.Equal(got, want) {
		t.Errorf("got the rates %v after a day, want %v", got, want)
	}
}

func TestHistoryKeepsTheChangesOfTheLastHour(t *testing.T) {
	t.Parallel()
	var a Recorder
	var sum Totals
	start := time.Unix(1_800_000_000, 0)
	for i := range keptPoints + 5 {
		sum.Evicted += 2
		a.Fail(failure.Moving, true)
		a.Fail(failure.DeadlineExceeded, false)
		a.Fail(failure.DeadlineExceeded, true)
		a.Fail(failure.InvalidField, false)
		a.EndPoint(start.Add(time.Duration(i)*pointEvery), func() Totals { return sum })
	}
	out := new(quernv1.NodeActivity)
	a.Report(0, out)
	if len(out.GetPoints()) != keptPoints {
		t.Fatalf("got %d points, want %d", len(out.GetPoints()), keptPoints)
	}
	for _, point := range out.GetPoints() {
		if point.GetEvicted() != 2 || !maps.Equal(point.GetFailed(), map[string]uint64{"MOVING": 1, "DEADLINE_EXCEEDED": 1}) {
			t.Fatalf("got the point %v", point)
		}
	}
}

func TestRatesFollowALoadWithinSeconds(t *testing.T) {
	t.Parallel()
	var a Recorder
	a.Init()
	a.AddKey(0, "counter", "earlier", 1, true)
	now := time.Minute
	for range 500 {
		now += 10 * time.Millisecond
		a.AddKey(now, "counter", "hits", 20, true)
	}
	out := new(quernv1.NodeActivity)
	a.Report(now, out)
	for _, rate := range []float64{out.GetOperations(), out.GetKindOperations()["counter"], out.GetHot()[0].GetOperations(), out.GetWritten()[0].GetOperations()} {
		if rate < 1800 || rate > 2000 {
			t.Errorf("after 5 s with 2,000 calls a second, the report is %v", out)
		}
	}
}
