package health

import (
	"errors"
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/cluster/controller"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage/replicated"
)

// TestSickness checks that a sick node reports its cause once, and that no node steps aside for it.
func TestSickness(t *testing.T) {
	t.Parallel()
	joining, lost := cluster.Member{State: cluster.Joining}, errors.New("no route")
	for name, test := range map[string]struct {
		view  controller.View
		away  bool
		want  string // matches the alerts, the texts and the remedies
		takes bool
	}{
		"well":      {want: `^$`, takes: true},
		"slow disk": {view: controller.View{Sick: replicated.ErrSlowDisk, Aside: true}, want: `^QuernNodeSick: the node has left.*slower.*replace the disk.*\n$`},
		"slow node": {view: controller.View{Sick: ErrSlowNode, Aside: true}, want: `^QuernNodeSick: the node has left.*slower.*CPU quota.*\n$`},
		"bad link":  {view: controller.View{Sick: controller.ErrBadLink, Aside: true}, want: `^QuernNodeSick: the node has left.*bad link.*MTU.*\n$`},
		"denied":    {view: controller.View{Sick: cluster.ErrDenied}, want: `^QuernNodeSick: the node is sick.*Consul token.*\n$`},
		"cut off":   {view: controller.View{Sick: lost, Aside: true}, away: true, want: `^QuernNodeSick: .*no route.*\nQuernStoreAway: .*\n$`},
		"outage":    {view: controller.View{Sick: lost}, away: true, want: `^QuernStoreAway: .*\n$`},
		"another placement": {
			view: controller.View{Self: cluster.Member{OnLeader: true}, Members: []cluster.Member{{Name: "gone"}, {Name: "old", Passing: true}}},
			want: `^: the shards are spread.*--placement leader: old; .*\n$`, takes: true,
		},
		"clock": {
			view: controller.View{Self: joining, Skew: 10 * time.Second, Skewed: true, Sick: lost, Aside: true},
			want: `^QuernClockOff: the clock is off by 10 s: the node leaves its shards.*\n$`,
		},
	} {
		test.view.Fresh = true
		facts := Facts{View: &test.view, Store: StoreFacts{Away: test.away}}
		activity, text := &quernv1.NodeActivity{Findings: facts.Findings()}, ""
		for _, f := range activity.GetFindings() {
			text += fmt.Sprintf("%s: %s; %s\n", f.GetAlert(), f.GetWhat(), f.GetRemedy())
		}
		if !regexp.MustCompile(test.want).MatchString(text) || CanTakeShards(activity) != test.takes {
			t.Errorf("%s: can take shards: %t; findings:\n%s", name, CanTakeShards(activity), text)
		}
	}
	if CanTakeShards(nil) {
		t.Error("a node that reports nothing can take shards")
	}
}

// TestBadLinkExcusesHandlers checks that the healthy end of a bad link names it, and that no handler is blamed meanwhile.
func TestBadLinkExcusesHandlers(t *testing.T) {
	t.Parallel()
	for _, links := range [][]string{nil, {"the link from a to b is slow"}} {
		facts := Facts{View: &controller.View{Fresh: true}, BadLinks: links, Activity: &quernv1.NodeActivity{
			FailingGrains: 1, Methods: []*quernv1.MethodActivity{{Rate: 4, FailedRate: 1}},
		}}
		found := facts.Findings()
		excuseHandlers(found)
		text, bad := fmt.Sprint(found), links != nil
		if strings.Contains(text, "handler") == bad || strings.Contains(text, "from a to b") != bad || !CanTakeShards(&quernv1.NodeActivity{Findings: found}) {
			t.Errorf("with the bad links %q, the findings are %s", links, text)
		}
	}
}
