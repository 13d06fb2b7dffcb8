package command

import (
	"context"
	"strings"
	"testing"

	"github.com/quern-io/quern/client"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// draining is a fake cluster in which the node n1 loses one shard with each status request.
type draining struct {
	fakeConnection

	remaining uint32
}

func (d *draining) Status(context.Context) (*quernv1.ClusterServiceStatusResponse, error) {
	d.remaining--
	return &quernv1.ClusterServiceStatusResponse{
		Cluster: "shop", Nodes: []*quernv1.ClusterNode{{Node: "n1", State: "draining", Shards: d.remaining}, {Node: "n2", State: "ready", Shards: 7}},
	}, nil
}

// TestDrainWaits checks that the command prints the number of remaining shards and returns when no
// shards remain.
func TestDrainWaits(t *testing.T) {
	t.Parallel()
	var told strings.Builder
	a := &app{stderr: &told}
	if _, err := a.awaitDrained(t.Context(), &draining{remaining: 3}, "n1"); err != nil {
		t.Fatal(err)
	}
	if want := "n1 has 2 shards left\nn1 has 1 shards left\n"; told.String() != want {
		t.Errorf("it told %q, want %q", told.String(), want)
	}
}

// voters is a fake cluster in which n3 is drained. With each status request, n2 takes the next of the given states, until the last.
type voters struct {
	fakeConnection

	second []string // the states of the node and its replica
}

func (v *voters) Status(context.Context) (*quernv1.ClusterServiceStatusResponse, error) {
	state, replica, _ := strings.Cut(v.second[0], " ")
	v.second = v.second[min(1, len(v.second)-1):]
	return &quernv1.ClusterServiceStatusResponse{Cluster: "shop", Nodes: []*quernv1.ClusterNode{
		{Node: "n1", State: "ready", Shards: 4, Replica: "votes", Voter: true},
		{Node: "n2", State: state, Replica: replica, Voter: true},
		{Node: "n3", State: "draining", Replica: "votes", Voter: true},
	}}, nil
}

func TestVerdictOnStopping(t *testing.T) {
	t.Parallel()
	const majority = "the cluster would stop, because the store needs 2 of its 3 voters, and "
	for _, test := range []struct {
		args           string
		second         []string
		code           int
		stdout, stderr string
	}{
		{"cluster drain n3 --wait", []string{"ready votes"}, exitDone, "you may stop n3: it has no shards", ""},
		{"cluster drain n3 --wait", []string{"unreachable away"}, exitFailed, "", "do not stop n3: " + majority + "n2 is down"},
		{"cluster drain n3 --wait", []string{"joining filling", "ready votes"}, exitDone, "you may stop n3", "the replica of n2 is filling"},
		{"cluster status", []string{"unreachable away"}, exitDone, "do not stop n1 or n3: " + majority + "n2 is down", ""},
		{"cluster status --json", []string{"ready votes"}, exitDone, `"may_stop":true,"stop_reason":"it has no shards`, ""},
	} {
		var stdout, stderr strings.Builder
		a := &app{stdout: &stdout, stderr: &stderr}
		a.dial = func(context.Context, string, client.Options) (connection, error) {
			return &voters{fakeConnection{newFake()}, test.second}, nil
		}
		code := a.run(t.Context(), strings.Fields(test.args))
		if code != test.code || !strings.Contains(stdout.String(), test.stdout) || !strings.Contains(stderr.String(), test.stderr) {
			t.Errorf("%s with n2 %q: %v", test.args, test.second, ran{code, stdout.String(), stderr.String()})
		}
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
