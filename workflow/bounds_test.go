package workflow

import (
	"encoding/json"
	"runtime"
	"strconv"
	"strings"
	"testing"
	"weak"

	"github.com/quern-io/quern/grains"
)

// TestUnusedKindIsForgotten uses a function that can reach its own kind, like one that can reach the program's node.
func TestUnusedKindIsForgotten(t *testing.T) {
	t.Parallel()
	var kind *grains.Kind
	kind = New[int, int]("Unused").Kind(func(*Run, int) (int, error) { return len(kind.Name()), nil })
	runtime.GC()
	key, e := weak.Make(kind), weak.Make(engineOf(kind))
	if e == (weak.Pointer[engine]{}) {
		t.Fatal("a kind that is in use has lost its engine")
	}
	for range 100 {
		runtime.GC()
		if _, registered := engines.Load(key); !registered && e.Value() == nil {
			return
		}
		runtime.Gosched() // the cleanup has its own goroutine
	}
	t.Error("the engine of the kind is still in memory")
}

func TestResultsAreBounded(t *testing.T) {
	t.Parallel()
	const fitting = maxResultBytes / maxValueBytes
	large := make([]byte, maxValueBytes)
	for ended, problem := range map[int]string{fitting: "", fitting + 1: "the results before last exceed 128 MiB"} {
		records := make(map[string]record)
		for i := range ended {
			records[strconv.Itoa(i)] = record{Type: typeSleep, End: 1, Result: large}
		}
		e := &engine{code: func(w *Run, _ json.RawMessage) outcome {
			for i := range ended {
				w.Timer(strconv.Itoa(i), 0)
			}
			w.Timer("last", 0)
			return outcome{}
		}}
		x := e.newExecution(runInfo{}, records)
		x.evaluate(1, 1)
		if got, _, _ := strings.Cut(x.problem, ";"); got != problem {
			t.Errorf("after %d results, the problem is %q, want %q", ended, got, problem)
		}
	}
}
