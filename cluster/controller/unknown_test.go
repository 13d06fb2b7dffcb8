package controller_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/cluster/controller"
	"github.com/quern-io/quern/internal/observe/problem"
)

// TestUnmeasuredClock checks that a node gets no shards until it has compared its clock with the store's.
func TestUnmeasuredClock(t *testing.T) {
	t.Parallel()
	for _, filling := range []bool{false, true} {
		bubble(t, 1, 32, true, func(w *testCluster) {
			var problems problem.List
			w.log = problems.Watch(w.log)
			a := w.start("a")
			w.settle(5*time.Second, a)
			w.filling = filling
			b := w.boot("b")
			b.failSkew(context.DeadlineExceeded)
			if err := b.controller.Start(w.Context()); err != nil {
				t.Fatal(err)
			}
			if filling {
				b.controller.Filled(w.Context())
			}
			w.run(20 * time.Second)
			if n := b.count(); n != 0 || !strings.Contains(fmt.Sprint(problems.Current()), "cannot measure") {
				t.Errorf("the node serves %d shards, and has the problems %v", n, problems.Current())
			}
			b.failSkew(nil)
			w.settle(10*time.Second, a, b)
			if left := problems.Current(); len(left) > 0 {
				t.Errorf("after a measurement, the problems are %v", left)
			}
		})
	}
}

// sessionsDenied is an authority whose token may not read sessions.
type sessionsDenied struct{ cluster.Authority }

func (sessionsDenied) Sessions(context.Context) (map[cluster.Incarnation]bool, error) {
	return nil, cluster.ErrDenied
}

func TestPlacementWithoutSessionsIsReported(t *testing.T) {
	t.Parallel()
	bubble(t, 1, 32, true, func(w *testCluster) {
		var problems problem.List
		w.log = problems.Watch(w.log)
		w.authority = func(a cluster.Authority) cluster.Authority { return sessionsDenied{a} }
		w.settle(5*time.Second, w.start("a"))
		if got := fmt.Sprint(problems.Current()); !strings.Contains(got, "call: sessions") {
			t.Errorf("the problems are %s", got)
		}
	})
}

// raced is an authority at which a rival joins at the same moment: the first read of the members does not
// show the rival yet, and the second one fails.
type raced struct {
	cluster.Authority
	reads *atomic.Int64
}

func (r raced) Members(ctx context.Context, w cluster.Watch) (cluster.Members, error) {
	switch r.reads.Add(1) {
	case 1:
		return cluster.Members{Index: 1}, nil
	case 2:
		return cluster.Members{}, cluster.ErrUnreachable
	default:
		return r.Authority.Members(ctx, w)
	}
}

func TestRivalBehindFailedRead(t *testing.T) {
	t.Parallel()
	bubble(t, 1, 32, true, func(w *testCluster) {
		w.settle(5*time.Second, w.start("a"))
		w.authority = func(a cluster.Authority) cluster.Authority { return raced{a, new(atomic.Int64)} }
		if err := w.bootAt("a", "elsewhere:1").controller.Start(w.Context()); !errors.Is(err, controller.ErrNameTaken) {
			t.Errorf("the second process with the name started with %v", err)
		}
	})
}
