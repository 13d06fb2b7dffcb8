package workflow

import (
	"encoding/json"
	"strconv"
	"strings"
	"testing"
)

func TestCacheIsBounded(t *testing.T) {
	t.Parallel()
	var c cache
	third := func() *execution { return &execution{weight: maxCacheWeight / 3} }
	kept := third()
	first, second := c.put(t.Context(), third()), c.put(t.Context(), kept)
	last := c.put(t.Context(), third())
	if c.take(first) != nil || c.take(second) != kept || c.take(second) != nil {
		t.Error("the oldest execution must be gone, and the second must be there once")
	}
	huge := c.put(t.Context(), &execution{weight: 2 * maxCacheWeight})
	if c.take(last) != nil || c.take(huge) == nil || c.weight != 0 {
		t.Errorf("a huge execution must replace all others; the empty cache weighs %d", c.weight)
	}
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
		x := e.newExecution("key", false, records)
		x.evaluate(1, 1)
		if got, _, _ := strings.Cut(x.problem, ";"); got != problem {
			t.Errorf("after %d results, the problem is %q, want %q", ended, got, problem)
		}
	}
}
