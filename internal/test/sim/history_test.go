package sim_test

import (
	"fmt"
	"math"

	"github.com/anishathalye/porcupine"
)

// A history is a list of concurrent operations of type O, each with its request and its result.
type history[O any] []porcupine.Operation

// add records an operation that has taken effect during a call. If the call's outcome is unknown, the
// operation may take effect at any later time. The check may place it after all others, which is the
// same as having no effect.
func (h *history[O]) add(operation O, r result) {
	if r.outcome == unknown {
		r.returned = math.MaxInt64
	}
	*h = append(*h, porcupine.Operation{Input: operation, Call: r.called, Return: r.returned})
}

// checkHistory checks that a history is linearizable (Herlihy and Wing): some order of its operations
// that respects their times must explain all their results. The model starts with the zero state. It
// returns the state after an operation, and whether the operation can have had its result.
func checkHistory[S comparable, O any](w *world, name string, h history[O], model func(S, O) (S, bool)) {
	var first S
	linearizable := porcupine.CheckOperations(porcupine.Model{
		Init: func() any { return first },
		Step: func(state, operation, _ any) (bool, any) {
			after, possible := model(state.(S), operation.(O))
			return possible, after
		},
	}, h)
	if linearizable {
		return
	}
	for _, o := range h {
		w.log.Info("history", "of", name, "called", o.Call, "returned", o.Return, "operation", fmt.Sprintf("%+v", o.Input))
	}
	w.violate("the history of %s is not linearizable; the log has it", name)
}

// A serial is a map entry's version or a lock's fencing token. Its current value is 0 if the entry is
// absent or the lock is free.
type serial struct{ current, highest uint64 }

// unseen is the current value of a serial that has been issued, but that no caller has seen yet.
const unseen = math.MaxUint64

// see reports whether a caller can see the given value, and returns the serial after that.
func (s serial) see(value uint64) (serial, bool) {
	if s.current == unseen && value > s.highest {
		return serial{current: value, highest: value}, true
	}
	return s, s.current == value
}

// A lease is the holder of a lock, with its token. The holder is empty if the lock is free.
type lease struct {
	holder string
	token  serial
}

// grant gives the lock to an owner, who has not seen the token yet.
func (l lease) grant(owner string) lease {
	l.holder = owner
	l.token.current = unseen
	return l
}

func (l lease) free() lease {
	l.holder = ""
	l.token.current = 0
	return l
}

// see reports whether a caller can see the given holder and token, and returns the lease after that.
func (l lease) see(owner string, token uint64) (lease, bool) {
	var possible bool
	l.token, possible = l.token.see(token)
	return l, possible && l.holder == owner
}
