package grains

import (
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
)

// A program cannot change what a running node does by calling a method of a declaration. The node takes a snapshot
// of each Kind. It shares the methods, tasks and collections with the handlers, so it freezes those instead.

// declaring guards each Kind, and the options of each method and collection that is not frozen.
var declaring sync.Mutex

// A latch keeps the options of a declaration from changing once they are in use. After freeze, they can be read
// without a lock.
type latch struct{ frozen atomic.Bool }

func (l *latch) freeze() {
	declaring.Lock()
	defer declaring.Unlock()
	l.frozen.Store(true)
}

// change calls set, unless isSet reports that the option would change nothing. The tests of a program can thus
// repeat its options for each of their nodes.
func (l *latch) change(of fmt.Stringer, option string, isSet func() bool, set func()) {
	declaring.Lock()
	defer declaring.Unlock()
	switch {
	case isSet():
	case l.frozen.Load():
		panicInUse(of, option)
	default:
		set()
	}
}

func panicInUse(of fmt.Stringer, option string) {
	const format = "grains: %[1]s cannot change %[2]s, which is already in use; %[1]s applies to all grains and callers, so call it where %[2]s is declared"
	panic(fmt.Sprintf(format, option, of)) //nolint:forbidigo // a mistake in the program, as for http.ServeMux
}

// change calls set, and returns k.
func (k *Kind) change(set func()) *Kind {
	declaring.Lock()
	defer declaring.Unlock()
	set()
	return k
}

// snapshot returns a copy that the later changes of k do not affect. k may be nil.
func (k *Kind) snapshot() *Kind {
	if k == nil {
		return nil
	}
	declaring.Lock()
	defer declaring.Unlock()
	own := *k
	own.kept = slices.Clone(k.kept)
	own.dropped = slices.Clone(k.dropped)
	own.invalid = slices.Clone(k.invalid)
	return &own
}
