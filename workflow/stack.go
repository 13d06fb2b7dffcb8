package workflow

import (
	"fmt"
	"iter"
	"path"
	"reflect"
	"runtime"
	"slices"
	"strings"
	"unsafe"
)

// This file looks at the stack, to say where the program has made a mistake.

// callBody is on the stack of all code that belongs to a branch.
//
//go:noinline
func callBody(code body, w *Run) bool { return code(w) }

var (
	// ownPrefix begins the names of this package's functions.
	ownPrefix = reflect.TypeFor[Phase]().PkgPath() + "."
	// bodyReturn is the address in callBody to which a body returns.
	bodyReturn = func() uintptr {
		var pc [1]uintptr
		callBody(func(*Run) bool { return runtime.Callers(2, pc[:]) > 0 }, nil)
		return pc[0]
	}()
)

// frames yields the frames of the calling goroutine, innermost first.
func frames() iter.Seq[runtime.Frame] {
	pcs := make([]uintptr, 32)
	n := runtime.Callers(2, pcs)
	for ; n == len(pcs); n = runtime.Callers(2, pcs) {
		pcs = make([]uintptr, 4*n)
	}
	return func(yield func(runtime.Frame) bool) {
		all := runtime.CallersFrames(pcs[:n])
		for f, more := all.Next(); yield(f) && more; f, more = all.Next() {
		}
	}
}

// callSite returns a suffix for a problem that names the running line of the program, or "" if there is none.
func callSite() string {
	for f := range frames() {
		switch {
		case f.Function == ownPrefix+"callBody", f.Function == ownPrefix+"(*branch).run":
			return ""
		case strings.HasPrefix(f.Function, ownPrefix), strings.HasPrefix(f.Function, path.Dir(ownPrefix)+"/handles."):
		case strings.HasPrefix(f.Function, "runtime."), path.Base(f.File) == "quern_gen.go":
		default:
			return fmt.Sprintf(" (at %s:%d)", path.Base(f.File), f.Line)
		}
	}
	return ""
}

// stackAddress returns an address just below the frame of its caller. It is only compared, and never used as a pointer.
//
//go:noinline
func stackAddress() uintptr {
	var local byte
	return uintptr(unsafe.Pointer(&local))
}

// maxKnownDepth is the size of the deepest stack, in bytes, that branch.checkGoroutine remembers.
const maxKnownDepth = 16 << 10

// checkGoroutine is like execution.checkGoroutine, but usually avoids walking the stack, which costs 7% of a step. The
// same chain of calls always ends at the same distance from the branch's first frame, so the engine remembers the distances
// that have passed. Another goroutine passes only if its stack happens to end at exactly such an address.
func (b *branch) checkGoroutine() {
	depths := &b.of.engine.knownDepths
	depth := b.stackBase - stackAddress()
	known := &depths[depth/8%uintptr(len(depths))]
	if depth != 0 && known.Load() == depth {
		return
	}
	b.of.checkGoroutine()
	if depth < maxKnownDepth { // otherwise, the stack has probably moved
		known.Store(depth)
	}
}

// checkGoroutine blocks the run, and ends the calling goroutine, if the program has started that itself. Nothing
// would recover the panic that suspends it. It touches nothing else of x, because other goroutines may be using that.
func (x *execution) checkGoroutine() {
	var near [7]uintptr
	runtime.Callers(4, near[:])
	if slices.Contains(near[:], bodyReturn) {
		return
	}
	var far [32]uintptr
	runtime.Callers(4+len(near), far[:])
	if slices.Contains(far[:], bodyReturn) {
		return
	}
	for f := range frames() {
		if f.Function == ownPrefix+"(*branch).run" || strings.HasPrefix(f.Function, "iter.Pull") { // Pull passes a panic on
			return
		}
	}
	x.misuse.Store(new("the function uses its Run in another goroutine; start a branch with workflow.Go instead" + callSite()))
	runtime.Goexit()
}
