package machine

import (
	"os"
	"runtime/debug"
)

// gcPercent lets the heap grow to five times the live data. Every unary gRPC call leaves about 10
// KB of garbage. When little data is live, Go's default would therefore start a hundred
// collections per second. This setting saves a tenth of the CPU time per call.
const gcPercent = 400

// TuneGC sets the GC percentage to gcPercent and sets a memory limit, so that collections become
// frequent only when the heap approaches that limit. A non-empty GOGC or GOMEMLIMIT variable
// overrides the corresponding setting.
func TuneGC() {
	if os.Getenv("GOMEMLIMIT") == "" {
		memory := FindMemory().Bytes
		if memory == 0 {
			return // if no memory limit is known, Go's default GC percentage is safer
		}
		debug.SetMemoryLimit(int64(memory / HeapShare))
	}
	if os.Getenv("GOGC") == "" {
		debug.SetGCPercent(gcPercent)
	}
}
