package crash

import (
	"fmt"
	"slices"
	"strings"

	"github.com/anishathalye/porcupine"
)

// A step is one operation in a history, with its request and its result. If step.unknown is true,
// the operation may or may not have been applied, and the models ignore the result.
type step struct {
	name    string
	unknown bool

	delta, value int64  // for a counter; value is the result, or the value to set
	was          int64  // the value that a compare-and-set expects
	swapped      bool   // whether the comparison succeeded
	text         string // a map entry's value
	version      uint64
	expect       uint64 // the version that a compare-and-swap expects
	owner        string
	token        uint64
	held         bool
	queue        string // a lock's waiters, separated by spaces
}

// modelOf returns a porcupine model with states of type S and inputs of type I.
func modelOf[S comparable, I any](first S, next func(S, I) (S, bool)) porcupine.Model {
	return porcupine.Model{
		Init: func() any { return first },
		Step: func(state, in, _ any) (bool, any) {
			after, ok := next(state.(S), in.(I))
			return ok, after
		},
		DescribeOperation: func(in, _ any) string { return fmt.Sprintf("%+v", in) },
		DescribeState:     func(state any) string { return fmt.Sprintf("%+v", state) },
	}
}

func counterModel(v int64, s step) (int64, bool) {
	switch s.name {
	case "add":
		return v + s.delta, s.unknown || v+s.delta == s.value
	case "set":
		return s.value, true
	case "get":
		return v, v == s.value
	case "cas":
		if v == s.was {
			return s.value, s.unknown || s.swapped
		}
		return v, s.unknown || !s.swapped
	default:
		return v, false
	}
}

// entryState is a map entry. The version is 0 if the entry does not exist. If a put with an
// unknown outcome wrote the entry, the version is the constant named unseen.
type entryState struct {
	top, version uint64
	text         string
}

const unseen = ^uint64(0)

// seen reports whether the entry can have the given version, and returns the entry's state
// if so.
func (e entryState) seen(version uint64) (entryState, bool) {
	if e.version == unseen && version > e.top {
		e.version, e.top = version, version
	}
	return e, e.version == version
}

func (e entryState) put(s step) (entryState, bool) {
	e.text = s.text
	if s.unknown {
		e.version = unseen
		return e, true
	}
	ok := s.version > e.top
	e.version, e.top = s.version, s.version
	return e, ok
}

func entryModel(e entryState, s step) (entryState, bool) {
	switch s.name {
	case "put":
		return e.put(s)
	case "delete":
		e.version, e.text = 0, ""
		return e, true
	case "get":
		if s.version == 0 {
			return e, e.version == 0
		}
		e, ok := e.seen(s.version)
		return e, ok && e.text == s.text
	case "cas":
		if now, ok := e.seen(s.expect); ok && (s.unknown || s.swapped) {
			return now.put(s)
		}
		if s.unknown {
			return e, true
		}
		now, ok := e.seen(s.version)
		return now, ok && !s.swapped && s.version != s.expect
	default:
		return e, false
	}
}

// lockState is a lock. If the holder has not learned of the grant yet, the token is the constant
// named unseen.
type lockState struct {
	top, token    uint64
	holder, queue string
}

// granted reports whether the lock can be held with the given token, and returns the lock's
// state if so.
func (l lockState) granted(token uint64) (lockState, bool) {
	if l.token == unseen && token > l.top {
		l.token, l.top = token, token
	}
	return l, l.token == token
}

// promote grants a free lock to the first waiter.
func (l lockState) promote() lockState {
	if l.holder == "" && l.queue != "" {
		l.holder, l.queue, _ = strings.Cut(l.queue, " ")
		l.token = unseen
	}
	return l
}

func (l lockState) free() lockState {
	l.holder, l.token = "", 0
	return l.promote()
}

func (l lockState) has(owner string) bool {
	return l.holder == owner || slices.Contains(strings.Fields(l.queue), owner)
}

// lockModel models both the holder and the queue. The model requires that all outcomes are known.
func lockModel(l lockState, s step) (lockState, bool) {
	switch s.name {
	case "queue up":
		if l.has(s.owner) {
			return l, s.unknown
		}
		l.queue = strings.TrimSpace(l.queue + " " + s.owner)
		return l.promote(), true
	case "granted":
		if l.holder != s.owner {
			return l, false
		}
		return l.granted(s.token)
	case "busy": // a failed attempt without waiting
		return l, l.holder != ""
	case "release":
		now, ok := l.granted(s.token)
		switch {
		case s.held != (ok && now.holder == s.owner):
			return l, s.unknown
		case !s.held:
			return l, true
		}
		return now.free(), true
	case "get":
		if s.owner == "" {
			return l, l.holder == "" && l.queue == s.queue
		}
		now, ok := l.granted(s.token)
		return now, ok && now.holder == s.owner && now.queue == s.queue
	default:
		return l, false
	}
}

// looseLockModel models only the holder. This model is for histories in which waiters can lose
// their position in the queue, or be granted the lock while they are disconnected.
func looseLockModel(l lockState, s step) (lockState, bool) {
	switch {
	case s.name == "granted" && s.unknown:
		if l.holder == "" {
			l.holder, l.token = s.owner, unseen
		}
		return l, true
	case s.name == "granted":
		ok := l.holder == "" && s.token > l.top
		l.holder = s.owner
		l.token = s.token
		l.top = s.token
		return l, ok
	case s.name == "leave":
		if l.holder == s.owner {
			return l.free(), true
		}
		return l, true
	case s.name == "release" && (s.unknown || s.held):
		if ok := l.holder == s.owner && l.token == s.token; !ok {
			return l, s.unknown
		}
		return l.free(), true
	default: // the step does not change the holder
		return l, true
	}
}
