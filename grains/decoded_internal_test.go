package grains

import (
	"errors"
	"runtime"
	"runtime/debug"
	"strings"
	"testing"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
)

// tally changes when it is encoded.
type tally int

func (n *tally) MarshalText() ([]byte, error) {
	*n++
	return []byte("n"), nil
}

func (*tally) UnmarshalText([]byte) error { return nil }

func TestTurnGetsTheDecodedRequest(t *testing.T) {
	defer debug.SetGCPercent(debug.SetGCPercent(-1))
	type (
		Order struct { // Quern's own private types may lack fields
			Lines []int
			Note  string
		}
		counted struct {
			N    tally
			Note string
		}
	)
	engines, err := kindFuncs{}.Engines([]*Kind{New("Shop",
		OnWrite(Write[Order, int]("Shop", "Order"), func(_ *struct{ N int }, _ *Turn, in Order) (int, error) {
			in.Lines[0]++
			return in.Lines[0], nil
		}),
		OnWrite(Write[counted, int]("Shop", "Count"), func(_ *struct{ N int }, _ *Turn, in counted) (int, error) { return int(in.N), nil }),
	)})
	if err != nil {
		t.Fatal(err)
	}
	m, _ := engines[0].(*machine)
	s, _ := m.New().(*state)
	log, turn := m.New(), kind.NewTurn(kind.Shard{})
	hash := func(method, members string) *command {
		t.Helper()
		q := &command{Method: method, Request: []byte(`{` + members + `,"Note":"` + strings.Repeat("n", minDecodedBytes) + `"}`)}
		want, _ := m.Hash(q)
		var got kind.Hash
		if got, turn.Request, err = m.HashForTurn(q); got != want || err != nil {
			t.Fatalf("%s has the hash %v, %v; want %v", members, got, err, want)
		}
		return q
	}
	run := func(q *command, want string, wantErr error) {
		t.Helper()
		var a answer
		s.Begin(log)
		if _, err := s.Apply(&turn, q, &a); string(a.GetReply()) != want || !errors.Is(err, wantErr) {
			t.Errorf("%.30s: got %s, %v; want %s, %v", q.GetRequest(), a.GetReply(), err, want, wantErr)
		}
	}

	q := hash("Order", `"Lines":[1]`)
	run(&command{Method: "Order", Request: []byte("is not read")}, "2", nil)
	run(q, "2", nil) // a second run does not see the change of the first

	q = hash("Order", `"Lines":[5]`)
	runtime.GC()
	run(q, "6", nil)

	// These have a hash, so that their retries find stored results.
	run(hash("Order", `"Lines":[null]`), "", failure.InvalidField)
	run(hash("Order", `"Lines":[1],"Lines":[2]`), "", failure.InvalidField)
	run(hash("Order", `"Lines":[1],"Rush":true`), "", failure.StateTooNew)

	run(hash("Count", `"N":"n"`), "0", nil)
}
