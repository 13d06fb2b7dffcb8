package plan_test

import (
	"reflect"
	"strings"
	"testing"
	"unsafe"

	"github.com/quern-io/quern/internal/values/plan"
)

// A value of this type counts how often it is encoded.
type visits struct{ count *int }

func (v visits) MarshalText() ([]byte, error) {
	if v.count != nil {
		*v.count++
	}
	return []byte("v"), nil
}

func (*visits) UnmarshalText([]byte) error { return nil }

type tree struct {
	Visits   visits
	Parent   *tree
	Children map[int]*tree
	Row      []tree
}

// TestCyclesAreFoundEarly checks that a walk detects a cycle long before the walk reaches the
// depth limit. Following the cycle up to that limit would cost as much as walking the value
// thousands of times.
func TestCyclesAreFoundEarly(t *testing.T) {
	t.Parallel()
	p := plan.Of(reflect.TypeFor[tree]())
	for name, loop := range map[string]func(*tree){
		"pointer": func(root *tree) { root.Parent = root },
		"slice": func(root *tree) {
			root.Row = []tree{*root}
			root.Row[0].Row = root.Row
		},
		"parent pointers": func(root *tree) {
			root.Children = make(map[int]*tree)
			for i := range 500 {
				root.Children[i] = &tree{Parent: root}
			}
		},
	} {
		count := 0
		root := &tree{Visits: visits{&count}}
		loop(root)
		_, checked := p.Check(unsafe.Pointer(root))
		_, encoded := p.AppendJSON(nil, unsafe.Pointer(root))
		for _, err := range []error{checked, encoded} {
			if err == nil || !strings.Contains(err.Error(), "a cycle") {
				t.Errorf("%s: got %v, want a cycle", name, err)
			}
		}
		if count > 100 {
			t.Errorf("%s: the root was encoded %d times", name, count)
		}
	}
}

// TestSharingIsNotACycle checks values that reach the same memory twice, but are finite.
func TestSharingIsNotACycle(t *testing.T) {
	t.Parallel()
	row := make([]tree, 40)
	for i := range row {
		row[i].Row = row[:min(i, 3)]
		row[i].Parent = new(tree)
	}
	row[3].Parent = &row[0]
	if _, err := plan.Of(reflect.TypeFor[tree]()).Check(unsafe.Pointer(&tree{Row: row})); err != nil {
		t.Error(err)
	}
}
