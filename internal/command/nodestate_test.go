package command

import (
	"context"
	"strings"
	"testing"

	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// draining is a fake cluster in which the node n1 loses one shard with each status request.
type draining struct {
	fakeConnection

	remaining uint32
}

func (d *draining) Status(context.Context) (*quernv1.ClusterServiceStatusResponse, error) {
	d.remaining--
	return &quernv1.ClusterServiceStatusResponse{Nodes: []*quernv1.ClusterNode{{Node: "n1", State: "draining", Shards: d.remaining}, {Node: "n2", Shards: 7}}}, nil
}

// TestDrainWaits checks that the command prints the number of remaining shards and returns when no
// shards remain.
func TestDrainWaits(t *testing.T) {
	t.Parallel()
	var told strings.Builder
	a := &app{stderr: &told}
	if err := a.awaitDrained(t.Context(), &draining{remaining: 3}, "n1"); err != nil {
		t.Fatal(err)
	}
	if want := "n1 has 2 shards left\nn1 has 1 shards left\n"; told.String() != want {
		t.Errorf("it told %q, want %q", told.String(), want)
	}
}

// TestStatusOfMoves checks that the status shows which shards are moving and why, and how long
// recent moves delayed calls.
func TestStatusOfMoves(t *testing.T) {
	t.Parallel()
	var out strings.Builder
	a := &app{stdout: &out}
	a.printStatus(statusOf(&quernv1.ClusterServiceStatusResponse{Nodes: []*quernv1.ClusterNode{
		{Node: "n1", State: "draining", Moves: []*quernv1.ShardMove{{Shard: 3, To: "n2"}, {Shard: 8, To: "n3"}, {Shard: 9, To: "n2", TakenBack: 2, Why: "a commit hangs"}}},
		{Node: "n2", State: "ready", MovesReceived: 12, MovePauseMedian: 0.04, MovePauseLongest: 0.31},
	}}))
	for _, want := range []string{
		"from n1 to n2 (drain): shards 3 9\n", "from n1 to n3 (drain): shards 8\n",
		"shard 9 is still served by its owner; its move was rolled back 2 times: a commit hangs\n",
		"n2 recently received 12 shards; calls to those shards waited 40 ms (median), 310 ms (max)\n",
	} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("%q is not in:\n%s", want, out.String())
		}
	}
}
