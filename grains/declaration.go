package grains

import (
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
)

// A program cannot change what a running node does by calling a method of a declaration. The node takes a snapshot
// of each Kind. It shares the methods, tasks and collections with the handlers, so it freezes those until it closes.

// declaring guards each Kind, and the options of each method and collection that is not frozen.
var declaring sync.Mutex

// A latch keeps the options of a declaration from changing while they are in use. Its users can read them
// without a lock.
type latch struct {
	users atomic.Int32 // changes only under declaring
	// routed is true if a web handler has taken the reaches of the method. It is guarded by declaring.
	routed bool
}

func (l *latch) frozen() bool { return l.users.Load() > 0 }

// Freeze implements kind.Declarer.
func (m *machine) Freeze() {
	for _, h := range m.handlers {
		m.hold(&h.latch)
	}
	for _, r := range m.refusals {
		m.hold(&r.latch)
	}
	for _, task := range m.tasks {
		m.hold(&task.latch)
	}
	for _, c := range m.collections {
		m.hold(&c.latch)
	}
}

func (m *machine) hold(l *latch) {
	declaring.Lock()
	defer declaring.Unlock()
	l.users.Add(1)
	m.held = append(m.held, l)
}

// Thaw implements kind.Declarer.
func (m *machine) Thaw() {
	declaring.Lock()
	defer declaring.Unlock()
	for _, l := range m.held {
		if l.users.Add(-1) == 0 {
			l.routed = false
		}
	}
	m.held = nil
}

// change calls set, unless isSet reports that the option would change nothing. The tests of a program can thus
// repeat its options for each of their nodes.
func (l *latch) change(of fmt.Stringer, option string, isSet func() bool, set func()) {
	declaring.Lock()
	defer declaring.Unlock()
	switch {
	case isSet():
	case l.frozen():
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
