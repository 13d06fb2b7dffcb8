package crash

import (
	"testing"

	"github.com/quern-io/quern/handles"
)

// groupKeys is the number of counters in a group, and also the number of map entries. A group has
// one lock.
const groupKeys = 2

// groupState is the state of a group of keys. The keys are in the same shard, so a transaction can
// change them together.
type groupState struct {
	counters [groupKeys]int64
	entries  [groupKeys]entryState
	lock     lockState
}

// groupKind is the kind of a key in a group.
type groupKind string

const (
	ofCounter groupKind = "counter"
	ofEntry   groupKind = "map"
	ofLock    groupKind = "lock"
)

// groupStep is a transaction. A single operation is represented as a transaction without
// conditions. If the transaction was rejected, either groupStep.condition or groupStep.operation
// holds the 1-based position of the cause. Otherwise both fields are 0.
type groupStep struct {
	unknown   bool
	condition int
	operation int

	conditions []groupCondition
	operations []groupOperation
}

type groupOperation struct {
	kind groupKind
	key  int
	step
	bounded bool  // whether the add has an upper bound, which is in the next field
	most    int64 // the counter's maximum value after the add
}

type groupCondition struct {
	kind    groupKind
	key     int
	is      handles.Comparison // the comparison, for a counter
	value   int64
	number  uint64 // an entry's version, or a lock's token
	present int    // for an entry: 1 if it must exist, -1 if it must not, 0 if its version must equal the value of the field named number
}

// groupModel applies a step atomically, and reports whether the step's result is valid.
func groupModel(g groupState, s groupStep) (groupState, bool) {
	for i, c := range s.conditions {
		switch holds := g.holds(c); {
		case s.condition == i+1:
			return g, !holds
		case !holds:
			return g, s.unknown
		}
	}
	after := g
	for i, o := range s.operations {
		o.unknown = s.unknown || s.operation > 0 // a rejected transaction does not report the results of its operations
		switch refused := after.refuses(o); {
		case s.operation == i+1:
			return g, refused
		case refused:
			return g, s.unknown
		}
		var ok bool
		if after, ok = after.apply(o); !ok {
			return g, false
		}
	}
	return after, s.condition == 0 && s.operation == 0
}

// holds reports whether a condition holds. A version that no client has seen never matches,
// because no client can have put that version in a condition.
func (g groupState) holds(c groupCondition) bool {
	switch {
	case c.kind == ofLock:
		return g.lock.holder != "" && g.lock.token == c.number
	case c.kind == ofEntry && c.present != 0:
		return (g.entries[c.key].version != 0) == (c.present > 0)
	case c.kind == ofEntry:
		return g.entries[c.key].version == c.number
	}
	v := g.counters[c.key]
	switch c.is {
	case handles.Equal:
		return v == c.value
	case handles.NotEqual:
		return v != c.value
	case handles.Less:
		return v < c.value
	case handles.LessOrEqual:
		return v <= c.value
	case handles.Greater:
		return v > c.value
	default:
		return v >= c.value
	}
}

func (g groupState) refuses(o groupOperation) bool {
	return o.bounded && o.delta != 0 && g.counters[o.key]+o.delta > o.most
}

func (g groupState) apply(o groupOperation) (groupState, bool) {
	ok := true
	switch {
	case o.name == "get" && o.unknown:
	case o.kind == ofCounter:
		g.counters[o.key], ok = counterModel(g.counters[o.key], o.step)
	case o.kind == ofEntry:
		g.entries[o.key], ok = entryModel(g.entries[o.key], o.step)
	default:
		g.lock, ok = triedLockModel(g.lock, o.step)
	}
	return g, ok
}

// triedLockModel models a lock without waiters, on which each attempt uses a new owner.
func triedLockModel(l lockState, s step) (lockState, bool) {
	switch s.name {
	case "try":
		switch {
		case l.holder != "":
			return l, s.unknown || !s.held
		case s.unknown:
			l.holder, l.token = s.owner, unseen
			return l, true
		}
		ok := s.held && s.token > l.top
		l.holder = s.owner
		l.token = s.token
		l.top = s.token
		return l, ok
	case "release": // identifies the holder by owner and, optionally, by token
		own := l.holder == s.owner && (s.token == 0 || s.token == l.token)
		if own && (s.unknown || s.held) {
			return l.free(), true
		}
		return l, s.unknown || own == s.held
	case "get":
		if s.owner == "" {
			return l, l.holder == ""
		}
		now, ok := l.granted(s.token)
		return now, ok && now.holder == s.owner
	default:
		return l, false
	}
}

// TestGroupModel tests the model with short, fixed histories.
func TestGroupModel(t *testing.T) {
	t.Parallel()
	get := func(key int, value int64) groupOperation {
		return groupOperation{kind: ofCounter, key: key, step: step{name: "get", value: value}}
	}
	set := func(key int, value int64) groupOperation {
		return groupOperation{kind: ofCounter, key: key, step: step{name: "set", value: value}}
	}
	one := func(o ...groupOperation) groupStep { return groupStep{operations: o} }
	if0 := []groupCondition{{kind: ofCounter, key: 0, is: 1}} // the condition that counter 0 equals 0
	for name, row := range map[string]struct {
		steps []groupStep
		fits  bool
	}{
		"as a whole":                      {[]groupStep{one(set(0, 1), set(1, 2)), one(get(0, 1), get(1, 2))}, true},
		"its second half alone":           {[]groupStep{one(set(0, 1), set(1, 2)), one(get(0, 0), get(1, 2))}, false},
		"its first half alone":            {[]groupStep{one(set(0, 1), set(1, 2)), one(get(0, 1)), one(get(1, 0))}, false},
		"perhaps, as a whole":             {[]groupStep{{unknown: true, operations: []groupOperation{set(0, 1), set(1, 2)}}, one(get(0, 1), get(1, 2))}, true},
		"perhaps, the half":               {[]groupStep{{unknown: true, operations: []groupOperation{set(0, 1), set(1, 2)}}, one(get(0, 1), get(1, 0))}, false},
		"a condition holds":               {[]groupStep{{conditions: if0, operations: []groupOperation{set(1, 1)}}, one(get(1, 1))}, true},
		"a condition was not looked at":   {[]groupStep{one(set(0, 1)), {conditions: if0, operations: []groupOperation{set(1, 1)}}}, false},
		"a condition was refused":         {[]groupStep{one(set(0, 1)), {condition: 1, conditions: if0, operations: []groupOperation{set(1, 1)}}, one(get(1, 0))}, true},
		"a condition that was not to be":  {[]groupStep{{condition: 1, conditions: if0, operations: []groupOperation{set(1, 1)}}}, false},
		"refused, and done nevertheless":  {[]groupStep{one(set(0, 1)), {condition: 1, conditions: if0, operations: []groupOperation{set(1, 1)}}, one(get(1, 1))}, false},
		"refused by what does not exist":  {[]groupStep{{condition: 3, conditions: if0, operations: []groupOperation{set(1, 1)}}}, false},
		"an unknown one whose time is up": {[]groupStep{one(set(0, 1)), {unknown: true, conditions: if0, operations: []groupOperation{set(1, 1)}}, one(get(1, 0))}, true},
	} {
		state, fits := groupState{}, true
		for _, s := range row.steps {
			if fits {
				state, fits = groupModel(state, s)
			}
		}
		if fits != row.fits {
			t.Errorf("%s: %v", name, fits)
		}
	}
}
