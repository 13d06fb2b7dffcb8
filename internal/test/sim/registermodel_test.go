package sim_test

import (
	"testing"

	"github.com/quern-io/quern/handles"
)

// This file has the sequential model of the workload registers.

// groupKeys is the number of counters in a group, and also the number of map entries.
const groupKeys = 2

// groupState is the state of a group.
type groupState struct {
	counters [groupKeys]int64
	entries  [groupKeys]entryState
	lock     lease
}

type entryState struct {
	text    string
	version serial
}

// A verb is a method of a counter, a map entry or a lock.
type verb string

const (
	counterGet  verb = "counter get"
	counterSet  verb = "counter set"
	counterAdd  verb = "counter add"
	counterSwap verb = "counter compare-and-set"
	entryGet    verb = "map get"
	entryPut    verb = "map put"
	entryDelete verb = "map delete"
	entrySwap   verb = "map compare-and-swap"
	lockGet     verb = "lock get"
	lockTry     verb = "lock acquire" // without waiting, and with a new owner
	lockRelease verb = "lock release"
)

// counterBound is the highest value to which a bounded add may take a counter.
const counterBound = 12

// An access is an operation on one key of a group, with its result.
type access struct {
	verb verb
	key  int

	delta   int64
	bounded bool   // the add is refused if it would exceed counterBound
	was     int64  // the value that a counter's compare-and-set expects
	value   int64  // the counter's value after the access
	expect  uint64 // the version that an entry's compare-and-swap expects
	text    string // the entry's value, or the lock's owner
	serial  uint64 // the entry's version, or the lock's token
	changed bool   // the comparison has succeeded, or the lock was acquired or released
}

func (a access) writes() bool { return a.verb != counterGet && a.verb != entryGet && a.verb != lockGet }

// A condition is a condition of a transaction.
type condition struct {
	on     subject
	key    int
	is     handles.Comparison // compares the counter with value
	value  int64
	serial uint64 // the entry's version, or the lock's token
}

// A subject is the part of a group that a condition tests.
type subject string

const (
	onCounter  subject = "counter"
	onPresence subject = "presence"
	onVersion  subject = "version"
	onToken    subject = "token"
)

// A change is a transaction on a group. A single operation is a change with one access.
type change struct {
	conditions []condition
	accesses   []access

	// If the change was rejected, one of these is the position of the cause, counted from 1.
	failedCondition, failedAccess int
	// unknown is true if the caller has got no result.
	unknown bool
}

// apply applies a change atomically, and reports whether the change can have had its result.
func (g groupState) apply(c change) (groupState, bool) {
	for i, one := range c.conditions {
		satisfied := g.satisfies(one)
		if c.failedCondition == i+1 {
			return g, !satisfied
		}
		if !satisfied {
			return g, c.unknown
		}
	}
	blind := c.unknown || c.failedAccess > 0 // a rejected transaction reports no results
	after := g
	for i, a := range c.accesses {
		refused := a.bounded && a.delta != 0 && after.counters[a.key]+a.delta > counterBound
		if c.failedAccess == i+1 {
			return g, refused
		}
		if refused {
			return g, c.unknown
		}
		var possible bool
		if after, possible = after.access(a, blind); !possible {
			return g, false
		}
	}
	return after, c.failedCondition == 0 && c.failedAccess == 0
}

// satisfies reports whether a condition is true. An unseen version or token satisfies none, because
// no caller can have put it in a condition.
func (g groupState) satisfies(c condition) bool {
	switch c.on {
	case onToken:
		return g.lock.holder != "" && g.lock.token.current == c.serial
	case onPresence:
		return g.entries[c.key].version.current != 0
	case onVersion:
		return g.entries[c.key].version.current == c.serial
	default:
		return compare(g.counters[c.key], c.is, c.value)
	}
}

func compare(a int64, is handles.Comparison, b int64) bool {
	switch is {
	case handles.Equal:
		return a == b
	case handles.NotEqual:
		return a != b
	case handles.Less:
		return a < b
	case handles.LessOrEqual:
		return a <= b
	case handles.Greater:
		return a > b
	default:
		return a >= b
	}
}

// access applies an access, and reports whether it can have had its result. If blind is true, the
// caller has not seen the result.
func (g groupState) access(a access, blind bool) (_ groupState, possible bool) {
	switch a.verb {
	case counterGet, counterSet, counterAdd, counterSwap:
		g.counters[a.key], possible = accessCounter(g.counters[a.key], a, blind)
	case entryGet, entryPut, entryDelete, entrySwap:
		g.entries[a.key], possible = accessEntry(g.entries[a.key], a, blind)
	default:
		g.lock, possible = accessLock(g.lock, a, blind)
	}
	return g, possible
}

func accessCounter(value int64, a access, blind bool) (int64, bool) {
	switch a.verb {
	case counterSet:
		return a.value, true
	case counterAdd:
		return value + a.delta, blind || value+a.delta == a.value
	case counterSwap:
		if value == a.was {
			return a.value, blind || a.changed
		}
		return value, blind || !a.changed
	default:
		return value, blind || value == a.value
	}
}

func accessEntry(e entryState, a access, blind bool) (entryState, bool) {
	switch a.verb {
	case entryPut:
		e.text = a.text
		e.version.current = unseen
		if blind {
			return e, true
		}
		return e.see(a.serial)
	case entryDelete:
		e.text = ""
		e.version.current = 0
		return e, true
	case entrySwap:
		if matched, ok := e.see(a.expect); ok && (blind || a.changed) {
			a.verb = entryPut
			return accessEntry(matched, a, blind)
		}
		if blind {
			return e, true
		}
		after, ok := e.see(a.serial)
		return after, ok && !a.changed && a.serial != a.expect
	default:
		if blind {
			return e, true
		}
		after, ok := e.see(a.serial)
		return after, ok && e.text == a.text
	}
}

func (e entryState) see(version uint64) (_ entryState, possible bool) {
	e.version, possible = e.version.see(version)
	return e, possible
}

func accessLock(l lease, a access, blind bool) (lease, bool) {
	switch a.verb {
	case lockTry:
		if l.holder != "" {
			return l, blind || !a.changed
		}
		if blind {
			return l.grant(a.text), true
		}
		after, ok := l.grant(a.text).see(a.text, a.serial)
		return after, ok && a.changed
	case lockRelease:
		if l.holder == a.text {
			return l.free(), blind || a.changed
		}
		return l, blind || !a.changed
	default:
		return l.see(a.text, a.serial)
	}
}

// TestRegisterModel tests the model with short sequential histories.
func TestRegisterModel(t *testing.T) {
	get := func(key int, value int64) access { return access{verb: counterGet, key: key, value: value} }
	set := func(key int, value int64) access { return access{verb: counterSet, key: key, value: value} }
	txn := func(all ...access) change { return change{accesses: all} }
	perhaps := func(c change) change {
		c.unknown = true
		return c
	}
	// ifZero sets the second counter to 1 if the first is 0.
	ifZero := func(failed int) change {
		conditions := []condition{{on: onCounter, is: handles.Equal}}
		return change{conditions: conditions, accesses: []access{set(1, 1)}, failedCondition: failed}
	}
	both := txn(set(0, 1), set(1, 2))
	for name, test := range map[string]struct {
		changes  []change
		possible bool
	}{
		"whole":                      {[]change{both, txn(get(0, 1), get(1, 2))}, true},
		"only the second half":       {[]change{both, txn(get(0, 0), get(1, 2))}, false},
		"only the first half":        {[]change{both, txn(get(0, 1)), txn(get(1, 0))}, false},
		"unknown, and whole":         {[]change{perhaps(both), txn(get(0, 1), get(1, 2))}, true},
		"unknown, and half":          {[]change{perhaps(both), txn(get(0, 1), get(1, 0))}, false},
		"a true condition":           {[]change{ifZero(0), txn(get(1, 1))}, true},
		"an ignored condition":       {[]change{txn(set(0, 1)), ifZero(0)}, false},
		"a false condition":          {[]change{txn(set(0, 1)), ifZero(1), txn(get(1, 0))}, true},
		"a true condition fails":     {[]change{ifZero(1)}, false},
		"rejected, but applied":      {[]change{txn(set(0, 1)), ifZero(1), txn(get(1, 1))}, false},
		"a missing condition fails":  {[]change{ifZero(3)}, false},
		"unknown, after its chances": {[]change{txn(set(0, 1)), perhaps(ifZero(0)), txn(get(1, 0))}, true},
	} {
		var state groupState
		possible := true
		for _, c := range test.changes {
			if possible {
				state, possible = state.apply(c)
			}
		}
		if possible != test.possible {
			t.Errorf("%s: the model says that the history is possible: %t", name, possible)
		}
	}
}
