package machine

import (
	"runtime"
	"runtime/debug"
	"testing"
	"time"
)

// TestGarbageFollowsTheCostOfCollecting runs a model of a steady load until the percentage settles.
func TestGarbageFollowsTheCostOfCollecting(t *testing.T) {
	const mib = 1 << 20
	for name, tt := range map[string]struct {
		live, rate float64 // bytes, and bytes allocated per CPU second
		marking    float64 // CPU seconds per collection
		want       int
	}{
		"buffers and little garbage": {live: 128 * mib, rate: 20 * mib, marking: 0.01, want: minGCPercent},
		"buffers and much garbage":   {live: 128 * mib, rate: 400 * mib, marking: 0.01, want: 156},
		"many grains":                {live: 1024 * mib, rate: 400 * mib, marking: 2, want: maxGCPercent},
		"small heap":                 {live: 16 * mib, rate: mib, marking: 0.005, want: 200},
	} {
		for _, first := range []int{minGCPercent, maxGCPercent} {
			s := gcState{percent: first, live: tt.live}
			for range 10 {
				before := s
				garbage := s.live * float64(s.percent) / 100
				s.allocated += garbage
				s.working += garbage / tt.rate
				s.marking += tt.marking
				s.cycles++
				s.percent = s.percentSince(before)
			}
			if s.percent != tt.want {
				t.Errorf("%s: the percentage went from %d to %d, want %d", name, first, s.percent, tt.want)
			}
		}
	}
}

// TestBurstOfCallsDoesNotMultiplyTheHeap lets collections find all the calls that an overloaded node admits.
func TestBurstOfCallsDoesNotMultiplyTheHeap(t *testing.T) {
	const mib = 1 << 20
	s := gcState{percent: maxGCPercent, live: 64 * mib}
	for i, step := range []struct{ live, garbage float64 }{
		{64, 256}, {256, 256}, {64, 256}, // a burst
		{256, 256}, {256, 384}, {256, 576}, // data that stays
	} {
		before := s
		s.allocated += s.live * float64(s.percent) / 100
		s.live = step.live * mib
		s.working++
		s.marking++
		s.cycles++
		s.percent = s.percentSince(before)
		if got := step.live * float64(s.percent) / 100; got != step.garbage {
			t.Errorf("collection %d finds %v MiB and allows %v MiB of garbage, want %v", i, step.live, got, step.garbage)
		}
	}
}

func TestCollectionsLowerThePercentageBesideALargeBuffer(t *testing.T) {
	t.Setenv("GOMEMLIMIT", "off")
	t.Setenv("GOGC", "")
	defer debug.SetGCPercent(debug.SetGCPercent(100))
	buffer := make([]byte, 4*minGarbage)
	defer runtime.KeepAlive(buffer)
	TuneGC()
	for deadline := time.Now().Add(time.Minute); readGC().percent != minGCPercent; runtime.GC() {
		if time.Now().After(deadline) {
			t.Fatalf("the percentage stays at %d", readGC().percent)
		}
	}
}

func TestProgramKeepsItsOwnPercentage(t *testing.T) {
	defer debug.SetGCPercent(debug.SetGCPercent(-1))
	adjustGC(gcState{percent: maxGCPercent})
	if got := readGC().percent; got != -1 {
		t.Errorf("the percentage is %d", got)
	}
}
