package spec_test

import (
	"fmt"
	"testing"

	"github.com/quern-io/quern/internal/test/spec"
)

func script(actions ...spec.Action) *spec.Script { return &spec.Script{Actions: actions} }

func write(key string, actions ...spec.Action) spec.Step {
	return spec.Step{To: key, Method: spec.Write, Script: script(actions...)}
}

func put(value int) spec.Action { return spec.Action{Op: spec.Put, Value: value} }

func send(to string, actions ...spec.Action) spec.Action {
	return spec.Action{Op: spec.Send, To: to, Method: spec.Write, Script: script(actions...)}
}

// possible returns the values that the row 0 of the grain b can have once the transactions, each of which is
// acknowledged before the next begins, have settled. A missing row is 0.
func possible(t *testing.T, transactions ...[]spec.Step) (values []int) {
	t.Helper()
	m := spec.New()
	for i, steps := range transactions {
		m.Call(i+1, &spec.Call{Home: "home", Steps: steps})
		var reply spec.Reply
		for range steps {
			reply += spec.Saw(nil)
		}
		if err := m.Return(i+1, reply); err != nil {
			t.Fatal(err)
		}
	}
	if err := m.Settle(); err != nil {
		t.Fatal(err)
	}
	ticket := len(transactions) + 1
	m.Call(ticket, &spec.Call{Steps: []spec.Step{write("b", spec.Action{Op: spec.Get})}})
	for value := range 4 {
		backup := m
		if backup.Return(ticket, spec.Saw([]string{spec.SawRow(value, value != 0)})) == nil {
			values = append(values, value)
		}
	}
	return values
}

// TestOutcomes checks that the model allows no more than the manual does. The random programs show only that it
// allows enough.
func TestOutcomes(t *testing.T) {
	t.Parallel()
	type steps = []spec.Step
	purge := spec.Action{Op: spec.Purge}
	for _, c := range []struct {
		name         string
		transactions []steps
		want         string
	}{
		{"one sender keeps its order", []steps{{write("a", send("b", put(1)), send("b", put(2)))}}, "[2]"},
		{"two senders have no order", []steps{{write("a", send("b", put(1))), write("c", send("b", put(2)))}}, "[1 2]"},
		{"a call may overtake a message", []steps{{write("a", send("b", put(1)))}, {write("b", put(2))}}, "[1 2]"},
		{"a purge may miss an earlier message", []steps{{write("a", send("b", put(1)))}, {write("b", purge)}}, "[0 1]"},
		{"a purge spares a later message", []steps{{write("b", purge)}, {write("a", send("b", put(1)))}}, "[1]"},
		{"a purge spares its transaction", []steps{{write("a", send("b", put(1))), write("b", purge)}}, "[1]"},
	} {
		if got := fmt.Sprint(possible(t, c.transactions...)); got != c.want {
			t.Errorf("%s: the row can have the values %s, want %s", c.name, got, c.want)
		}
	}
}
