package health

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/cluster"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// timedNode describes a machine with two processors.
type timedNode struct {
	link, database time.Duration // are added to each round trip
	busy           float64       // the processors that the node uses
	down, released bool          // a released node does not report its speed
}

// slowNodes runs three nodes for a minute, and returns the names of those that were slow at any time.
func slowNodes(t *testing.T, nodes map[string]timedNode) string {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	began := time.Now()
	members := []cluster.Member{{Name: "a"}, {Name: "b"}, {Name: "c"}}
	meters := make(map[string]*Speedometer)
	for i, m := range members {
		self := nodes[m.Name]
		meters[m.Name] = &Speedometer{
			Peers: func() []cluster.Member { return slices.Concat(members[i+1:], members[:i]) },
			Ask: func(_ context.Context, to cluster.Member) (*quernv1.PeerSpeed, error) {
				peer := nodes[to.Name]
				if peer.down || self.down {
					return nil, errors.New("no route")
				}
				time.Sleep(time.Millisecond + self.link + peer.link)
				if peer.released {
					return new(quernv1.PeerServiceDescribeResponse).GetSpeed(), nil
				}
				return meters[to.Name].Speed(), nil
			},
			Database: func(context.Context) error {
				time.Sleep(self.database)
				return nil
			},
			Usage: func() (time.Duration, float64) { return time.Duration(self.busy * float64(time.Since(began))), 2 },
		}
	}
	var running sync.WaitGroup
	for _, meter := range meters {
		running.Go(func() { meter.Run(ctx) })
	}
	var slow []string
	for range 60 {
		time.Sleep(time.Second)
		for name, meter := range meters {
			if errors.Is(meter.Slow(), ErrSlowNode) {
				slow = append(slow, name)
			}
		}
	}
	cancel()
	running.Wait()
	slices.Sort(slow)
	return strings.Join(slices.Compact(slow), " ")
}

// TestSlowNode checks that only a node whose shards are better off on a peer counts as slow.
func TestSlowNode(t *testing.T) {
	t.Parallel()
	const ms = time.Millisecond
	type nodes = map[string]timedNode
	for name, test := range map[string]struct {
		nodes nodes
		slow  string
	}{
		"healthy":                   {},
		"a slow link":               {nodes{"b": {link: 100 * ms, busy: 0.3}}, "b"},
		"a slow link to the store":  {nodes{"c": {database: 100 * ms}}, "c"},
		"a little slower":           {nodes{"b": {link: 40 * ms}}, ""},
		"a distant store":           {nodes{"a": {database: 300 * ms}, "b": {database: 100 * ms}, "c": {database: 100 * ms}}, ""},
		"the busiest grains":        {nodes{"b": {link: 100 * ms, busy: 1.1}}, ""},
		"peers without room":        {nodes{"a": {busy: 1.5}, "b": {link: 100 * ms, busy: 0.3}, "c": {busy: 1.5}}, ""},
		"a slow link between two":   {nodes{"a": {down: true}, "b": {link: 100 * ms}}, ""},
		"one of two, and the store": {nodes{"a": {down: true}, "b": {database: 100 * ms}}, "b"},
		"peers of an older release": {nodes{"a": {released: true}, "b": {link: 100 * ms}, "c": {released: true}}, ""},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				if got := slowNodes(t, test.nodes); got != test.slow {
					t.Errorf("the slow nodes are %q, want %q", got, test.slow)
				}
			})
		})
	}
}
