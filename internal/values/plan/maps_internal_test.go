package plan

import (
	"reflect"
	"testing"
	"unsafe"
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

func TestComparingALargeMapTakesFewProbes(t *testing.T) {
	for _, size := range []int{1, 100, 5000, 50_000} {
		m := make(map[int]int)
		for i := range size {
			m[i] = i
		}
		p := Of(reflect.TypeFor[map[int]int]())
		s := p.Snapshot(unsafe.Pointer(new(map[int]int)))
		x := keyIndex{key: p.root.key, block: s.entries(p.root, unsafe.Pointer(&m))}
		for key := range m {
			if at := x.find(unsafe.Pointer(&key)); at < 0 || *(*int)(x.key.at(x.block.keys, at)) != key {
				t.Fatalf("size %d: key %d was found at %d", size, key, at)
			}
		}
		if x.table != nil {
			t.Errorf("size %d: the searches were given up", size)
		}
	}
}
