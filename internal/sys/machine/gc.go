package machine

import (
	"os"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
)

const (
	// gcCost is the CPU time that marking should take, relative to the program's own.
	gcCost = 0.02
	// minGCPercent and maxGCPercent bound the garbage, in percent of the live data.
	minGCPercent, maxGCPercent = 50, 400
	// minGarbage keeps the collections of a small heap apart, because they also empty every sync.Pool.
	minGarbage = 32 << 20
)

// TuneGC sets a memory limit, and adjusts the GC percentage after each collection from then on. A
// non-empty GOGC or GOMEMLIMIT variable overrides the corresponding setting. The adjustments end if
// the program sets a percentage of its own.
//
// No fixed percentage suits all loads. A unary call leaves a hundred times the garbage of a call in
// a batch, and a store's buffers count as live data although they cost nothing to mark.
func TuneGC() {
	if os.Getenv("GOMEMLIMIT") == "" {
		memory := FindMemory().Bytes
		if memory == 0 {
			return // if no memory limit is known, Go's default GC percentage is safer
		}
		debug.SetMemoryLimit(int64(memory / HeapShare))
	}
	if os.Getenv("GOGC") == "" {
		debug.SetGCPercent(maxGCPercent)
		adjustAfterGC(readGC())
	}
}

// adjustAfterGC arranges for adjustGC to run once, after the next collection.
func adjustAfterGC(before gcState) {
	// An object without pointers could share its allocation with one that stays alive.
	runtime.AddCleanup(new(*byte), adjustGC, before)
}

func adjustGC(before gcState) {
	now := readGC()
	if now.percent != before.percent {
		return // the program has chosen a percentage
	}
	now.percent = now.percentSince(before)
	if now.percent != before.percent { // setting it stops all goroutines for a moment
		if own := debug.SetGCPercent(now.percent); own != before.percent {
			debug.SetGCPercent(own) // the program has chosen one since readGC
			return
		}
	}
	adjustAfterGC(now)
}

// A gcState holds the collector's figures at one moment.
type gcState struct {
	percent int
	live    float64 // bytes, including the stacks
	// These are totals since the process started.
	allocated        float64 // bytes
	marking, working float64 // CPU seconds
	cycles           float64
}

// percentSince returns the GC percentage with which marking would have cost gcCost since before.
func (s gcState) percentSince(before gcState) int {
	cycles, working := s.cycles-before.cycles, s.working-before.working
	if cycles <= 0 || working <= 0 {
		return s.percent
	}
	garbage := (s.allocated - before.allocated) / cycles
	cost := (s.marking - before.marking) / working
	wanted := garbage * cost / gcCost
	// One collection must not let the heap grow at once to its largest size. It may have been slow, or may have
	// found the data of a burst of calls, which is garbage a moment later. So the previous live data sets the limit.
	limit := before.live * min(1.5*float64(s.percent), maxGCPercent) / 100
	percent := min(100*max(min(wanted, limit), minGarbage)/s.live, maxGCPercent)
	return max(int(percent), minGCPercent)
}

func readGC() gcState {
	return gcState{
		percent:   int(readMetric("/gc/gogc:percent").Uint64()),
		live:      float64(readMetric("/gc/heap/live:bytes").Uint64() + readMetric("/gc/scan/stack:bytes").Uint64()),
		allocated: float64(readMetric("/gc/heap/allocs:bytes").Uint64()),
		marking:   readMetric("/cpu/classes/gc/total:cpu-seconds").Float64() - readMetric("/cpu/classes/gc/pause:cpu-seconds").Float64(),
		working:   readMetric("/cpu/classes/user:cpu-seconds").Float64(),
		cycles:    float64(readMetric("/gc/cycles/total:gc-cycles").Uint64()),
	}
}

func readMetric(name string) metrics.Value {
	samples := []metrics.Sample{{Name: name}}
	metrics.Read(samples)
	return samples[0].Value
}
