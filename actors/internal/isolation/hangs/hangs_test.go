package hangs_test

import (
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/actors/internal/isolation/hangs"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
)

var pay = hangs.Handler{Kind: "Account", Method: "Pay"}

// newNode returns a node with one processor, whose abandoned goroutines are in the given state.
func newNode(state string) *hangs.Node {
	stacks := fmt.Appendf(nil, "goroutine 1 [running]:\nother()\n\ngoroutine 2 [%s]:\nrun(%p)", state, &pay)
	return hangs.New(hangs.Config{Log: slog.New(slog.DiscardHandler), Processors: 1, Stacks: func() []byte { return stacks }})
}

func hangOn(key string) hangs.Hang {
	return hangs.Hang{Handler: pay, Key: key, Place: hangs.OffShard, After: 5 * time.Second, Func: "run", Receiver: &pay}
}

func wantRefusal(t *testing.T, err error, text string) {
	t.Helper()
	if !errors.Is(err, failure.Overloaded) || !errors.Is(err, kind.ErrNotAdmitted) || !strings.Contains(err.Error(), text) {
		t.Errorf("got %v, want a refusal with %q", err, text)
	}
}

func TestQuarantineDoublesAndContainmentEnds(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		n := newNode("chan receive")
		for _, length := range []time.Duration{5 * time.Second, 10 * time.Second, 20 * time.Second} {
			n.Abandon(new(hangs.Run), hangOn("k"))
			wantRefusal(t, n.Admit(pay, "k"), "rejects calls for "+length.String())
			time.Sleep(length)
			if err := n.Admit(pay, "k"); !errors.Is(err, kind.ErrContained) {
				t.Errorf("after the quarantine: %v", err)
			}
		}
		if err := n.Admit(hangs.Handler{Kind: "Account", Method: "Show"}, "k"); err != nil {
			t.Errorf("another method: %v", err)
		}
		time.Sleep(10 * time.Minute)
		n.Sweep()
		reports := n.Reports()
		if n.AnyContained() || len(reports) != 1 || reports[0].Recent || reports[0].Running != 3 {
			t.Errorf("ten minutes later, the node contains a handler: %t, and reports %+v", n.AnyContained(), reports)
		}
	})
}

// TestSpinningRunsAreLimited starts more runs at once than a handler that spins has slots.
func TestSpinningRunsAreLimited(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const slots = 12
		n, first := newNode("runnable"), new(hangs.Run)
		n.Abandon(first, hangOn("first"))
		time.Sleep(time.Hour)
		n.Sweep()
		wantRefusal(t, n.Admit(pay, "first"), "keeps computing")

		results := make(chan error, 100)
		for i := range cap(results) {
			go func() { results <- n.Enter(t.Context(), new(hangs.Run), hangOn(fmt.Sprint(i))) }()
		}
		synctest.Wait()
		if len(results) != slots-1 {
			t.Fatalf("%d runs have entered", len(results))
		}
		time.Sleep(5 * time.Second)
		n.Sweep()
		for i := range cap(results) {
			if err := <-results; i >= slots-1 {
				wantRefusal(t, err, "12 runs of Account/Pay did not return")
			}
		}
		if r := n.Reports()[0]; !r.Spins || !r.Refused || r.Running != slots {
			t.Errorf("the report is %+v", r)
		}

		n.End(first)
		for range 3 { // runs that return pass their slot on
			run := new(hangs.Run)
			if err := n.Enter(t.Context(), run, hangOn("good")); err != nil {
				t.Fatal(err)
			}
			n.End(run)
		}
	})
}

func TestRunThatEndsBeforeItIsAbandonedIsNotRunning(t *testing.T) {
	t.Parallel()
	n, run := newNode("runnable"), new(hangs.Run)
	n.End(run)
	n.Abandon(run, hangOn("k"))
	n.Abandon(run, hangOn("k"))
	if total, running := n.Counts(); total != 1 || running != 0 || n.Reports()[0].Spins {
		t.Errorf("%d runs were abandoned, and %d are running: %+v", total, running, n.Reports())
	}
}

func TestConfinedCodeThatWasMerelySlowGetsItsTimeBack(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		n := newNode("chan receive")
		want := func(key string, confined bool, refusal error) {
			t.Helper()
			if got, err := n.Confine(pay, key); got != confined || !errors.Is(err, refusal) {
				t.Errorf("%s: got %t, %v; want %t, %v", key, got, err, confined, refusal)
			}
		}
		want("hangs", false, nil)
		runs := map[string]*hangs.Run{"hangs": {}, "slow": {}, "too slow": {}}
		for key, run := range runs {
			n.Abandon(run, hangs.Hang{Handler: pay, Key: key, After: 150 * time.Millisecond})
		}
		want("other", true, failure.Overloaded)
		time.Sleep(time.Second)
		want("other", true, nil)
		n.End(runs["slow"])
		time.Sleep(3 * time.Second)
		n.End(runs["too slow"])
		time.Sleep(time.Hour)
		n.Sweep()
		want("hangs", true, failure.Overloaded)
		want("slow", false, nil)
		want("too slow", true, nil)
	})
}

func TestPauseOfTheProcessIsNoHang(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		n, run := newNode("sleep"), new(hangs.Run)
		tick := func(after time.Duration) {
			time.Sleep(after)
			n.Tick(time.Now(), time.Second)
			n.Sweep()
		}
		tick(0)
		if err := n.Enter(t.Context(), run, hangOn("ann")); err != nil {
			t.Fatal(err)
		}
		tick(8 * time.Second)
		if n.Abandoned(run) || n.Paused() != 7*time.Second || n.Stall() != 7*time.Second {
			t.Errorf("after a pause of %v, the reports are %+v", n.Paused(), n.Reports())
		}
		for range 4 {
			tick(time.Second)
		}
		if !n.Abandoned(run) {
			t.Error("the run was not abandoned after 5 s without pauses")
		}
	})
}
