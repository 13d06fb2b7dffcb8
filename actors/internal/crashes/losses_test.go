package crashes_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/quern-io/quern/actors/internal/crashes"
	"github.com/quern-io/quern/internal/kind"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
)

var bomb = kind.Address{Kind: "Bomb", Key: "k"}

// idle is like pass for a long time, in which the ledger has nothing to do.
func (r *rig) idle(d time.Duration) {
	r.commit()
	r.Advance(d)
	r.commit()
}

func TestHandoverCostsNoWait(t *testing.T) {
	inBubble(t, func(t *testing.T, r *rig) {
		if r.Forced || r.isMarked(call("k")) {
			t.Error("a new shard commits before its first call, or marks that call")
		}
		r = r.handOver()
		if r.Watches(bomb) || r.Begin(call("k")) != crashes.Proceed {
			t.Error("a call waits after a handover")
		}
		if r.BeginMessage(bomb, new(storev1.MessageRecord), crashes.Trusted, false) != crashes.Proceed {
			t.Error("an overdue message waits after a handover")
		}
	})
}

// TestNoCrashLoopGoesUnnoticed lets the first call of each activation end the process, before any commit.
func TestNoCrashLoopGoesUnnoticed(t *testing.T) {
	inBubble(t, func(t *testing.T, r *rig) {
		r.isMarked(call("other"))
		r = r.handOver()
		for crashed := 0; r.await(call("k")) == crashes.Proceed; crashed++ {
			if crashed == 4 {
				t.Fatal("the call has ended five processes")
			}
			time.Sleep(4 * time.Second)
			r = r.crash()
		}
	})
}

func TestCanceledHandoverSignsAgain(t *testing.T) {
	inBubble(t, func(t *testing.T, r *rig) {
		r.isMarked(call("k"))
		r.pass(2 * time.Second)
		r.Disarm()
		r.Frozen = true
		r.pass(5 * time.Second)
		r.Frozen = false
		r.pass(2 * time.Second)
		if !r.crash().isMarked(call("k")) {
			t.Error("the crash was not noticed")
		}
	})
}

func TestCautionPassesOnAndEnds(t *testing.T) {
	inBubble(t, func(t *testing.T, r *rig) {
		r.isMarked(call("k"))
		r = r.crash()
		r.idle(50 * time.Second)
		r = r.handOver()
		if !r.Watches(bomb) || !r.isMarked(call("k")) || r.node.Cautious() != 1 {
			t.Error("the handover has ended the caution")
		}
		r.idle(11 * time.Second)
		if r.Watches(bomb) || r.isMarked(call("k")) || r.node.Cautious() != 0 {
			t.Error("the shard is cautious a minute after the crash")
		}
	})
}

func TestRepeatedCallIsConvictedAtAnyPace(t *testing.T) {
	for pause, want := range map[time.Duration]int{50 * time.Second: 3, 5 * time.Minute: 4, 100 * time.Minute: 5} {
		t.Run(pause.String(), func(t *testing.T) {
			inBubble(t, func(t *testing.T, r *rig) {
				crashed := 0
				for ; crashed < 10 && r.await(call("k")) == crashes.Proceed; crashed++ {
					r = r.crash()
					r.idle(pause)
					r.isMarked(call("another request to the same method"))
				}
				if crashed != want {
					t.Errorf("the call has ended %d processes, want %d", crashed, want)
				}
			})
		})
	}
}

// TestSecondKillSparesCallsOfWorkingMethods loses two calls for the first time, which are then resent.
func TestSecondKillSparesCallsOfWorkingMethods(t *testing.T) {
	inBubble(t, func(t *testing.T, r *rig) {
		r.isMarked(call("k"))
		r = r.crash()
		r.isMarked(call("k"))
		works, unknown := call("works"), call("unknown")
		unknown.Method = "Bomb/Other"
		r = r.suspect(works, unknown)
		works.Doubt, unknown.Doubt = crashes.LostOnce, crashes.LostOnce
		r.want(works, crashes.Proceed)
		r.want(unknown, crashes.Proceed)
		if got := r.crash().node.Convicted(); len(got) != 1 || got[0].Key != "unknown" {
			t.Errorf("convicted %v, want only the call of the method that never returned", got)
		}
	})
}

func TestEveryRunOfACrowdIsMarked(t *testing.T) {
	inBubble(t, func(t *testing.T, r *rig) {
		const crowd = 5000
		r.isMarked(call("k"))
		var waiting []crashes.Run
		for i := range crowd {
			waiting = append(waiting, resent(fmt.Sprint(i)))
		}
		commits := 0
		for ; len(waiting) > 0; commits++ {
			waiting = slices.DeleteFunc(waiting, func(run crashes.Run) bool {
				proceeds := r.Begin(run) == crashes.Proceed
				if proceeds && r.OfSent(new(kind.Message), 0) == crashes.Trusted {
					t.Fatalf("run %s has no mark", run.Key)
				}
				return proceeds
			})
			r.commit()
		}
		if log := r.crash().Logged(); commits != 6 || !strings.Contains(log, "forgotten=904 remedy=") {
			t.Errorf("the marks took %d commits, and the next owner has logged:\n%s", commits, log)
		}
	})
}

func TestCrashLoopIsReported(t *testing.T) {
	inBubble(t, func(t *testing.T, r *rig) {
		for i := range 4 {
			if loop := r.node.Loop(); loop.Shards > 0 {
				t.Fatalf("after %d crashes: %+v", i, loop)
			}
			r = r.suspect(call(fmt.Sprint(i)))
		}
		if loop := r.node.Loop(); loop.Shards != 1 || loop.Losses != 4 || !slices.Equal(loop.Methods, []string{"Bomb/Go"}) {
			t.Errorf("after 4 crashes: %+v", loop)
		}
		r.idle(11 * time.Minute)
		if loop := r.node.Loop(); loop.Shards > 0 {
			t.Errorf("11 minutes later: %+v", loop)
		}
	})
}

// attempt waits until a task that was lost twice runs or is parked.
func (r *rig) attempt(m *storev1.MessageRecord) (runs bool) {
	for r.BeginAttempt(bomb, m) != crashes.Proceed {
		if crashes.Parked(m) {
			return false
		}
		r.pass(100 * time.Millisecond)
	}
	r.Extend()
	r.End()
	return true
}

func TestTaskIsParkedOnlyByACrashDuringItsTrial(t *testing.T) {
	const gap = 3 * time.Second
	for runsFor, parked := range map[time.Duration]bool{gap: true, 3 * gap: false} {
		t.Run(runsFor.String(), func(t *testing.T) {
			inBubble(t, func(t *testing.T, r *rig) {
				m := &storev1.MessageRecord{Failures: 1, Task: &storev1.TaskRecord{Crashes: 2}}
				r.isMarked(call("k"))
				r = r.crash()
				for range 3 { // kills that go on keep the task waiting
					r.idle(gap)
					r = r.crash()
					if r.BeginAttempt(bomb, m) != crashes.Refuse || m.GetNextAtMs() != r.Now()+2*gap.Milliseconds() {
						t.Fatalf("the task does not wait for its trial: %v", m)
					}
				}
				r.attempt(m)
				r.pass(runsFor)
				if r.crash().attempt(m) == parked {
					t.Fatalf("the task is %v", m)
				}
				crashes.Unpark(m)
				if m.GetFailures() != 1 {
					t.Errorf("the task has %d failures, want 1", m.GetFailures())
				}
			})
		})
	}
}

func TestCrashWithoutASuspectSparesItOnce(t *testing.T) {
	inBubble(t, func(t *testing.T, r *rig) {
		run := resent("k")
		for range 2 {
			r = r.suspect(run)
			r.commit()
			r = r.crash()
			if got := r.node.Convicted(); len(got) > 0 {
				t.Fatalf("convicted %v", got)
			}
		}
		r.suspect(run).want(run, crashes.Refuse)
	})
}

func TestSuspectsWaitOutSteadyKills(t *testing.T) {
	inBubble(t, func(t *testing.T, r *rig) {
		r = r.suspect(resent("other"))
		r.idle(time.Second)
		r = r.suspect(resent("k"))
		began := time.Now()
		r.want(resent("k"), crashes.Proceed)
		if took := time.Since(began); took < 2*time.Second {
			t.Errorf("after crashes that were a second apart, a suspect has waited for %v", took)
		}
	})
}
