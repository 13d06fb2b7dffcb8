package workflow

import (
	"encoding/json"
	"runtime"
	"strconv"
	"strings"
	"testing"
	"weak"
)

func TestUnusedKindIsForgotten(t *testing.T) {
	t.Parallel()
	kind := New[int, int]("Unused").Kind(func(*Run, int) (int, error) { return 0, nil })
	e := weak.Make(engineOf(kind))
	for range 100 {
		runtime.GC()
		if e.Value() == nil {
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
