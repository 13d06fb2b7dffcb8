package hangs

import (
	"context"
	"encoding/json"
	"slices"
	"testing"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// fakeGrains answers the reads of a search. A grain that it lacks does not reply.
type fakeGrains map[string]*Waits

func (g fakeGrains) Invoke(_ context.Context, op *handles.Operation) (err error) {
	if g[op.Key] == nil {
		return failure.New(failure.Moving, "no reply")
	}
	op.Reply.(*quernv1.GrainReply).Reply, err = json.Marshal(g[op.Key])
	return err
}

// TestVictims searches from every grain. The handler at the grain "a" has the ID "A", and so on.
func TestVictims(t *testing.T) {
	t.Parallel()
	calls := func(key string) []GrainName { return []GrainName{{"K", key}} }
	for name, test := range map[string]struct {
		grains fakeGrains
		want   []string
	}{
		"only the greatest ID fails": {fakeGrains{
			"a": {Handler: "A", Calls: calls("b"), Queued: []string{"C"}},
			"b": {Handler: "B", Calls: calls("c"), Queued: []string{"A"}},
			"c": {Handler: "C", Calls: calls("a"), Queued: []string{"B"}},
		}, []string{"C at a"}},
		"a running call is an edge, whatever its ID": {fakeGrains{
			"a": {Handler: "A", Calls: calls("c"), Queued: []string{"B"}},
			"c": {Handler: "C", Calls: calls("b"), Queued: []string{"A"}},
			"b": {Handler: "B", Calls: calls("a"), Caller: "C"},
		}, []string{"B at a"}},
		"only one end reports a wait": {grains: fakeGrains{
			"a": {Handler: "A", Calls: calls("b"), Queued: []string{"B"}},
			"b": {Handler: "B", Calls: calls("a")},
		}},
		"a grain does not reply": {grains: fakeGrains{
			"a": {Handler: "A", Calls: calls("b"), Queued: []string{"B"}},
		}},
	} {
		var got []string
		for key, start := range test.grains {
			for id := range DeadlockVictims(t.Context(), test.grains, GrainName{"K", key}, start) {
				got = append(got, id+" at "+key)
			}
		}
		if !slices.Equal(got, test.want) {
			t.Errorf("%s: got %q, want %q", name, got, test.want)
		}
	}
}
