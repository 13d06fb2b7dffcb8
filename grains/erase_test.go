package grains

import (
	"reflect"
	"sync/atomic"
	"testing"
	"unsafe"
)

// TestInstancesAreNotConvertible checks that a program cannot make the package treat an address as a
// value of another type.
func TestInstancesAreNotConvertible(t *testing.T) {
	t.Parallel()
	for _, pair := range [][2]any{
		{WriteMethod[int, int]{}, WriteMethod[string, int]{}},
		{WriteMethod[int, int]{}, WriteMethod[int, string]{}},
		{ReadMethod[int, int]{}, ReadMethod[string, int]{}},
		{ReadMethod[int, int]{}, ReadMethod[int, string]{}},
		{Task[int, int]{}, Task[string, int]{}},
		{Task[int, int]{}, Task[int, string]{}},
		{Table[int, int]{}, Table[string, int]{}},
		{Table[int, int]{}, Table[int, string]{}},
		{Feed[int]{}, Feed[string]{}},
		{Part[int]{}, Part[string]{}},
		{ValueUpgrade[int]{}, ValueUpgrade[string]{}},
	} {
		if from, to := reflect.TypeOf(pair[0]), reflect.TypeOf(pair[1]); from.ConvertibleTo(to) {
			t.Errorf("%v can be converted to %v", from, to)
		}
	}
}

// TestValueFollowsState checks state.value for the smallest and the largest alignment, and for a value
// without a size.
func TestValueFollowsState(t *testing.T) {
	t.Parallel()
	checkValueFollows[byte](t)
	checkValueFollows[atomic.Int64](t)
	checkValueFollows[struct{}](t)
}

func checkValueFollows[S any](t *testing.T) {
	t.Helper()
	s := new(typedState[S])
	if s.header.value() != unsafe.Pointer(&s.value) {
		t.Errorf("the value of %T is at %p, but state.value returns %p", s, &s.value, s.header.value())
	}
}
