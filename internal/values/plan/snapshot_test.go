package plan_test

import (
	"encoding/json"
	"reflect"
	"runtime"
	"strconv"
	"testing"
	"unsafe"

	"github.com/quern-io/quern/internal/values/plan"
)

// folder is opaque, so a check encodes it, and needs memory to sort its map.
type folder struct {
	Sizes   map[string]int
	Folders []folder
}

func (f *folder) UnmarshalJSON(b []byte) error {
	type bare folder
	return json.Unmarshal(b, (*bare)(f))
}

// The reads of a grain check one snapshot for as long as nothing writes.
func TestChecksDoNotEnlargeASnapshot(t *testing.T) {
	value := &folder{Sizes: make(map[string]int)}
	for i := range 1000 {
		value.Sizes[strconv.Itoa(i)] = i
	}
	snapshot := plan.Of(reflect.TypeFor[folder]()).Snapshot(unsafe.Pointer(new(folder)))
	if err := snapshot.Save(unsafe.Pointer(value)); err != nil {
		t.Fatal(err)
	}
	for range 1000 {
		if growth, err := snapshot.Check(unsafe.Pointer(value)); growth != 0 || err != nil {
			t.Fatal(growth, err)
		}
	}
	heap := func() int64 {
		var stats runtime.MemStats
		runtime.GC()
		runtime.GC() // empties the pools
		runtime.ReadMemStats(&stats)
		return int64(stats.HeapAlloc)
	}
	with := heap()
	runtime.KeepAlive(&snapshot)
	snapshot = plan.Snapshot{}
	if kept := with - heap(); kept > 2<<20 {
		t.Errorf("the snapshot keeps %d bytes", kept)
	}
}
