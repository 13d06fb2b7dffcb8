package plan

import (
	"reflect"
	"testing"
)

// TestCursor covers both the fast and the fallback path, with values so large that the Go runtime
// stores them outside the map. The test fails if a Go release breaks the fast path.
func TestCursor(t *testing.T) {
	if !hasAddresses {
		t.Fatal("reflect.MapIter has changed; adapt findAddresses")
	}
	defer func() { hasAddresses = true }()
	for _, hasAddresses = range []bool{true, false} {
		var c cursor
		seen := 0
		for c.iterator.Reset(reflect.ValueOf(map[int][40]int{1: {39: 10}, 2: {39: 20}})); c.next(); seen++ {
			if key, value := *(*int)(c.key), (*[40]int)(c.value)[39]; key == 0 || value != 10*key {
				t.Errorf("with addresses %t: the entry is %d: %d", hasAddresses, key, value)
			}
		}
		if seen != 2 {
			t.Errorf("with addresses %t: %d entries", hasAddresses, seen)
		}
	}
}
