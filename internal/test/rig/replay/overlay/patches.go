package main

import _ "embed"

var (
	//go:embed runtime.go.txt
	runtimeFile string
	//go:embed abi.go.txt
	abiFile string
	//go:embed maps.go.txt
	mapsFile string
)

// additions has the new files of Go's source tree.
var additions = map[string]string{
	"runtime/replay.go":               runtimeFile,
	"internal/abi/replay.go":          abiFile,
	"internal/runtime/maps/replay.go": mapsFile,
}

// Maps with keys of 32 or 64 bits, such as pointers, do not call their Hasher.
const (
	inlineHash = "if memHashAESImplemented && UseAeshash {"
	replayHash = "if abi.ReplayHash != nil { k := key; hash = typ.ReplayHasher(abi.NoEscape(unsafe.Pointer(&k)), m.seed) } else " + inlineHash
)

// A patch changes a file of Go's source tree. No patch adds a line, so stack traces stay right.
type patch struct {
	file string
	// function limits the patch to the body of that function.
	function string
	// Each occurrence of old is replaced with text. If old is empty, text is put at the start of the function.
	old, text string
}

var patches = []patch{
	{"runtime/proc.go", "schedinit", "gcinit()", "replayInit(); gcinit()"},
	{"runtime/synctest.go", "synctestRun", "", "replayBegin(); defer replayEnd();"},

	// The order of goroutines.
	{"runtime/proc.go", "runqput", "", "if replayDefers(gp) { return };"},
	{"runtime/proc.go", "globrunqput", "", "if replayDefers(gp) { return };"},
	{"runtime/proc.go", "schedule", "", "replaySchedule();"},
	{"runtime/proc.go", "gosched_m", "", "replayYield(gp);"},
	{"runtime/chan.go", "makechan", "", "replayPreempt();"},
	{"runtime/coro.go", "coroswitch_m", "gogo(", "replaySwitch(gnext); gogo("},

	// Random numbers.
	{"runtime/rand.go", "rand", "", "if n, ok := replayRand(); ok { return n };"},
	{"runtime/select.go", "selectgo", "cheaprandn(", "replayCheaprandn("},
	{"runtime/time.go", "maybeAdd", "cheaprand(", "replayCheaprand("},

	// Real time, after a millisecond of which a mutex would become fair.
	{"runtime/time.go", "time_runtimeNow", "", "if replay.on && getg().bubble == nil { return replayTimeOfDay() };"},
	{"runtime/sema.go", "internal_sync_nanotime", "", "if replay.on && getg().bubble != nil { return 1 };"},

	// The garbage collector, which would empty the pools, clear weak pointers, and interrupt the removal of stopped timers.
	{"runtime/time.go", "cleanHead", "gp.preemptStop", "gp.preemptStop && !replay.on"},
	{"runtime/mgc.go", "clearpools", "", "if replay.turn != 0 { return };"},
	{"runtime/mheap.go", "internal_weak_runtime_registerWeakPointer", "", "replayKeep(p);"},

	// Addresses. A select starts the timers of its channels in the order of their locks.
	{"runtime/chan.go", "", "lock mutex", "lock mutex; serial uintptr"},
	{"runtime/chan.go", "makechan", "lockInit(", "if replay.on { replay.channels++; c.serial = replay.channels }; lockInit("},
	{"runtime/select.go", "sortkey", "", "if replay.on { return c.serial };"},
	{"internal/runtime/maps/map.go", "", ".Hasher(", ".ReplayHasher("},
	{"internal/runtime/maps/table.go", "", ".Hasher(", ".ReplayHasher("},
	{"internal/runtime/maps/runtime.go", "", ".Hasher(", ".ReplayHasher("},
	{"internal/runtime/maps/runtime_fast32.go", "", inlineHash, replayHash},
	{"internal/runtime/maps/runtime_fast64.go", "", inlineHash, replayHash},
	{"internal/sync/hashtriemap.go", "", ".Hasher", ".ReplayHasher"},
}
