package workflow

import (
	"fmt"
	"iter"
	"path"
	"reflect"
	"runtime"
	"slices"
	"strings"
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
