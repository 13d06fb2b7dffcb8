package workflow_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
	"github.com/quern-io/quern/workflow"
)

// typeComplaints collects the errors of CheckTypes.
type typeComplaints struct {
	testing.TB

	text string
}

func (c *typeComplaints) Errorf(format string, args ...any) { c.text += fmt.Sprintf(format, args...) }

// recordedKinds returns a workflow, a queue, and a kind that stores their types.
func recordedKinds[Request, Result, Kept any](parts ...workflow.Part) []*grains.Kind {
	type desk struct {
		workflow.Job[Kept]

		Last workflow.Status[int]
	}
	receive := func(*desk, *grains.Turn, workflow.Done[int]) (int, error) { return 0, nil }
	return []*grains.Kind{
		workflow.New[Request, int]("Flow").Kind(func(*workflow.Run, Request) (int, error) { return 0, nil }, parts...),
		workflow.NewQueue[int, Result]("Jobs").Kind(workflow.Limits{}, nil),
		grains.New("Desk", grains.OnWrite(grains.Write[workflow.Done[int], int]("Desk", "Receive"), receive)),
	}
}

// Release 0.5.0 has written the file, which must not be recorded again.
func TestFileOfTypesOutlastsAnUpgrade(t *testing.T) {
	const file = "testdata/types-0.5.0.json"
	type (
		same  struct{ N int32 }
		more  struct{ N, M int32 }
		wider struct{ N int64 }
	)
	t.Setenv("QUERN_TYPES", "")
	grainstest.CheckTypes(t, file, recordedKinds[same, same, same]()...)
	for change, kinds := range map[string][]*grains.Kind{
		"request": recordedKinds[more, same, same](),
		"result":  recordedKinds[same, more, same](),
		"field":   recordedKinds[same, same, more](),
		"width":   recordedKinds[same, same, wider](),
		"type":    recordedKinds[same, string, same](),
		"signal":  recordedKinds[same, same, same](workflow.OnSignal(workflow.NewSignal[int]("Flow", "Go"))),
	} {
		c := &typeComplaints{TB: t}
		grainstest.CheckTypes(c, file, kinds...)
		if !strings.Contains(c.text, "QUERN_TYPES") {
			t.Errorf("a new %s: got %q", change, c.text)
		}
	}
}
