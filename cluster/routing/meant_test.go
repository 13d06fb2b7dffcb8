package routing_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/cluster/routing"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/wire"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// TestOthersAtTheOwnersAddress checks that nothing is sent to a different node that responds at
// the owner's address.
func TestOthersAtTheOwnersAddress(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		hello *quernv1.StreamHello
		sent  bool
	}{
		"the owner":               {&quernv1.StreamHello{Node: "b", Shards: shards, ClusterId: inCluster[:]}, true},
		"a single node":           {&quernv1.StreamHello{Node: "b", Shards: shards}, false},
		"one of another cluster":  {&quernv1.StreamHello{Node: "b", Shards: shards, ClusterId: make([]byte, 16)}, false},
		"another one":             {&quernv1.StreamHello{Node: "c", Shards: shards, ClusterId: inCluster[:]}, false},
		"one with another number": {&quernv1.StreamHello{Node: "b", Shards: shards + 1, ClusterId: inCluster[:]}, false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				test.hello.Window, test.hello.MaxFrameBytes = 100, 1<<20
				sent := make(chan []byte, 64)
				n := alone(t, func(context.Context, string) (wire.Stream, error) {
					s := greeting(test.hello)
					s.sent = sent
					return s, nil
				})
				n.Learn(1, routing.Owner{Node: "b", Addr: "b:1", Epoch: 1}, false)
				ended := make(ending, 1)
				n.Submit(addOf(keyOf(1, 0)), time.Time{}, ended)
				want := failure.Moving // no node received the operation
				if test.sent {
					want = failure.OutcomeUnknown
				}
				if err := <-ended; !errors.Is(err, want) || len(sent) > 0 != test.sent {
					t.Errorf("%v, %d frames were sent", err, len(sent))
				}
				n.end(t)
			})
		})
	}
}

// TestAddressOfAnother covers a node that has taken over a departed node's address. The router
// must reach the new node once that node owns a shard.
func TestAddressOfAnother(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		sent := make(chan []byte, 64)
		n := alone(t, func(context.Context, string) (wire.Stream, error) {
			s := newSilentStream()
			s.sent = sent
			return s, nil
		})
		n.Learn(1, routing.Owner{Node: "gone", Addr: "b:1", Epoch: 1}, false)
		n.Submit(addOf(keyOf(1, 0)), time.Time{}, nothing{})
		time.Sleep(time.Second)
		if len(sent) > 0 {
			t.Error("it was taken for the one that is gone")
		}
		n.Heard(failure.Owner{Shard: 1, Node: "b", Addr: "b:1", Epoch: 2})
		time.Sleep(time.Second)
		if len(sent) == 0 {
			t.Error("it was sent nothing")
		}
		n.end(t)
	})
}

// TestRoutesWithAnEndedProcess checks that the router does not use the address of an owner's
// exited process, which another node's table may list after a restore of Consul.
func TestRoutesWithAnEndedProcess(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		n := alone(t, func(context.Context, string) (wire.Stream, error) { return newSilentStream(), nil })
		running := routing.Owner{Node: "b", Addr: "b:2", Epoch: 7}
		n.Learn(1, running, true)
		n.ApplyRoutes(&quernv1.ClusterServiceRoutesResponse{
			ShardsTotal: shards, Members: []*quernv1.ClusterMember{{Node: "b", Addr: "b:1", State: "ready"}},
			Routes: []*quernv1.ShardRoute{{Shard: 1, Node: "b", Epoch: 7}},
		})
		if got := n.At(1); got != running {
			t.Errorf("the owner is %v, want %v", got, running)
		}
		n.end(t)
	})
}
