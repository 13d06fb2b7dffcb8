package wire

import (
	"strconv"
	"strings"
	"testing"

	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

func TestJudgeStops(t *testing.T) {
	t.Parallel()
	// A node is written as its state, its shards, its replica, whether it is a voter, and an optional mark. The verdict is about the first.
	const serving, drained, down = "ready 4 votes voter", "draining 0 votes voter", "unreachable 0 away voter"
	for _, test := range []struct {
		nodes           []string
		verdict, reason string
	}{
		{[]string{drained, serving, serving}, "safe", "the other voters are a majority"},
		{[]string{drained, drained, serving}, "unsafe", "needs 2 of its 3 voters, and n2 is out of service too"},
		{[]string{drained, "cordoned 0 votes voter", serving}, "unsafe", "n2 is out of service too"},
		{[]string{drained, "cordoned 4 votes voter", serving}, "safe", "as long as they keep running"},
		{[]string{drained, "draining 0 votes moving", serving, "ready 4 copy -"}, "wait", "n2 is out of service too"},
		{[]string{drained, drained, serving, serving, serving}, "safe", "majority"},
		{[]string{serving, drained, serving}, "unsafe", "drain it first"},
		{[]string{drained, serving + " no-consul", serving}, "wait", "Consul does not respond to n2,"},
		{[]string{"ready 2 - - no-consul", "ready 2 - - no-consul"}, "wait", "Consul does not respond to 2 nodes"},
		{[]string{drained, down, serving}, "unsafe", "needs 2 of its 3 voters, and n2 is down"},
		{[]string{serving, down, serving}, "unsafe", "n2 is down"},
		{[]string{drained, down, serving, serving, serving}, "safe", "majority"},
		{[]string{drained, down, down, serving, serving}, "unsafe", "3 of its 5 voters, and n2 is down, and n3 is down"},
		{[]string{drained, down, serving, "ready 4 copy -"}, "unsafe", "n2 is down"},
		{[]string{drained, serving}, "unsafe", "needs 2 of its 2 voters"},
		{[]string{drained, "ready 4 copy -"}, "unsafe", "only voter"},
		{[]string{drained, "ready 4 behind voter", serving}, "wait", "the replica of n2 is behind"},
		{[]string{drained, "ready 4 - voter", serving}, "wait", "n2 is not responding"},
		{[]string{"draining 0 votes moving", serving, serving, "ready 4 copy -"}, "wait", "handing over its vote"},
		{[]string{"draining 0 copy -", down, serving, serving}, "safe", "no vote"},
		{[]string{"draining 2 - -", "ready 4 - -"}, "wait", "handing over its shards"},
		{[]string{"draining 2 - -", "cordoned 4 - -"}, "unsafe", "no other node accepts"},
		{[]string{"ready 2 - -", "draining 0 - -"}, "unsafe", "no other node accepts"},
		{[]string{"ready 2 - -", "ready 2 - -"}, "unsafe", "drain it first"},
		{[]string{"ready 0 - -", "ready 2 - -"}, "unsafe", "can get shards"},
		{[]string{"cordoned 0 - -", "ready 2 - -"}, "safe", "no shards"},
		{[]string{"unreachable 2 - -", "ready 2 - -"}, "wait", "not been taken over"},
	} {
		status := &quernv1.ClusterServiceStatusResponse{Cluster: "shop"}
		for i, node := range test.nodes {
			f := strings.Fields(node)
			status.Nodes = append(status.Nodes, &quernv1.ClusterNode{
				Node: "n" + strconv.Itoa(i+1), State: f[0], Shards: uint32(f[1][0] - '0'), Replica: strings.Trim(f[2], "-"),
				Voter: f[3] != "-", HandingOverVote: f[3] == "moving", LacksConsul: len(f) > 4,
			})
		}
		JudgeStops(status)
		got := status.GetNodes()[0].GetStop()
		if got.GetSafe() != (test.verdict == "safe") || got.GetTemporary() != (test.verdict == "wait") || !strings.Contains(got.GetReason(), test.reason) {
			t.Errorf("%q: got %v, want %s: %s", test.nodes, got, test.verdict, test.reason)
		}
	}
}
