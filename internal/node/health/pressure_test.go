package health

import (
	"strings"
	"testing"
	"time"

	"github.com/quern-io/quern/actors"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// wantFinding checks that the facts have one finding, with the given alert and parts of its texts.
func wantFinding(t *testing.T, f Facts, alert, what, remedy string) {
	t.Helper()
	f.Activity = new(quernv1.NodeActivity)
	found := f.Findings()
	if len(found) != 1 {
		t.Fatalf("the findings are %v, want one", found)
	}
	one := found[0]
	if one.GetAlert() != alert || !strings.Contains(one.GetWhat(), what) || !strings.Contains(one.GetRemedy(), remedy) {
		t.Errorf("the finding is %v, want %s with %q and %q", one, alert, what, remedy)
	}
}

func TestTaskThatWaitsIsNamed(t *testing.T) {
	t.Parallel()
	backlogs := []actors.TaskBacklog{
		{Kind: "Order", Task: "Charge", For: time.Minute, Running: 3584},
		{Kind: "Order", Task: "Mail", For: time.Second},
	}
	wantFinding(t, Facts{TaskBacklogs: backlogs}, "QuernTasksWait", "attempts of the task Order/Charge", "--task-limit")
	backlogs[0].Paced = true
	wantFinding(t, Facts{TaskBacklogs: backlogs}, "QuernTasksWait", "retries of the task Order/Charge", "the log")
}

func TestGrainWithABacklogIsNamed(t *testing.T) {
	t.Parallel()
	backlogs := []actors.Backlog{{Kind: "Order", Key: "o1", Messages: 75_000, Slows: true}}
	wantFinding(t, Facts{Backlogs: backlogs}, "QuernGrainBacklog", "75000 messages are waiting at Order/o1", "quern grain show")
}

func TestMemoryOfClientsIsReported(t *testing.T) {
	t.Parallel()
	wantFinding(t, Facts{ClientBytes: 48 << 20, ClientLimit: 64 << 20}, "QuernClientMemoryFull", "48 of 64 MiB", "more memory")
}
