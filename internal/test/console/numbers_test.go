//go:build long

package console

import (
	"context"
	"errors"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/consulproc"
	"github.com/quern-io/quern/internal/test/rig/poll"
	"github.com/quern-io/quern/internal/test/rig/testservice"
)

const failedCalls = ".charts > :nth-child(2) .value"

// addOverHTTP adds to a counter, and returns the status of the response.
func addOverHTTP(t *testing.T, n *quern.Node, key string) int {
	t.Helper()
	got, err := http.Post("http://"+n.HTTPAddr()+"/quern.v1.CounterService/Add", "application/json", strings.NewReader(`{"key":"`+key+`"}`))
	must(t, err)
	must(t, got.Body.Close())
	return got.StatusCode
}

// keepCalling calls f every 10 ms until stop is called or the test ends.
func keepCalling(t *testing.T, f func(i int)) (stop func()) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	var all sync.WaitGroup
	all.Go(func() {
		for i, tick := 0, time.Tick(10*time.Millisecond); ctx.Err() == nil; i++ {
			f(i)
			<-tick
		}
	})
	stop = func() {
		cancel()
		all.Wait()
	}
	t.Cleanup(stop)
	return stop
}

// TestNumbersAreTrue checks that each failed call counts once, whichever node owns its key, and that rates follow the load.
func TestNumbersAreTrue(t *testing.T) {
	t.Parallel()
	onOneAndThree(t, quern.Config{Shards: 4, Kinds: []*grains.Kind{accounts()}}, func(t *testing.T, n *quern.Node) {
		t.Helper()
		b := newPage(t)
		b.Open("http://" + n.HTTPAddr())
		stop := keepCalling(t, func(i int) { _, _ = deposit.Call(t.Context(), n, strconv.Itoa(i%8), 1) })
		b.Shows("#kinds tbody", `^Account\s+[1-9]\d`)
		stop()
		stopped := time.Now()
		b.Shows("#kinds tbody", `^Account\s+0\s`)
		if took := time.Since(stopped); took > 25*time.Second {
			t.Errorf("the rate of the kind has taken %v to follow the load", took)
		}

		must(t, n.SetReadOnly(t.Context(), true))
		for i := range 8 {
			if status := addOverHTTP(t, n, strconv.Itoa(i)); status != http.StatusServiceUnavailable {
				t.Errorf("a write over HTTP has got the status %d", status)
			}
			if _, err := n.Counter(strconv.Itoa(i)).Add(t.Context(), 1); !errors.Is(err, failure.ReadOnly) {
				t.Errorf("a write has returned %v", err)
			}
		}
		addOverHTTP(t, n, "") // is the caller's fault
		b.Shows(failedCalls, "^16$")
	})
}

// TestOutageCountsButDrainDoesNot moves shards under a load, and then takes the majority away.
func TestOutageCountsButDrainDoesNot(t *testing.T) {
	t.Parallel()
	member := quern.Config{Consul: testservice.Consul(t, consulproc.Options{}).Addr(), Cluster: "shop", Shards: 8}
	nodes := openNodes(t, member, member, member)
	b := newPage(t)
	b.Refusals = true
	b.Open("http://" + nodes[0].HTTPAddr() + "/console/#/nodes")
	b.Shows("#nodes", `(ready\s+voter\s+[23]\s.*){3}`)
	c, err := client.Dial(t.Context(), nodes[0].GRPCAddr())
	must(t, err)
	defer c.Close()
	var calls atomic.Int64
	stop := keepCalling(t, func(i int) {
		if _, err := c.Counter(strconv.Itoa(i)).Add(t.Context(), 1); err != nil {
			t.Error(err)
		}
		calls.Add(1)
	})
	poll.Within(t, patience, "the client has called each shard", func() bool { return calls.Load() > 100 })
	b.Use("Drain n2")
	b.Use("Drain")
	b.Shows("#nodes", `n2\s+drained`)
	stop()
	drained := time.Now().UnixMilli()
	poll.Within(t, patience, "the history covers the drain", func() bool {
		activity, err := nodes[0].Activity(t.Context())
		points := activity.GetPoints()
		return err == nil && len(points) > 0 && points[len(points)-1].GetAtMs() > drained
	})
	b.Use("Overview")
	b.Call("Page.reload", nil)
	b.Shows(failedCalls, "^0$")

	ended, cancel := context.WithCancel(t.Context())
	cancel()
	for _, n := range nodes[1:] {
		_ = n.Close(ended) // stop the node without draining it
	}
	keepCalling(t, func(i int) {
		ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
		defer cancel()
		_, _ = nodes[0].Counter(strconv.Itoa(i)).Add(ctx, 1)
	})
	b.Shows(failedCalls, `^[1-9]\d`)
	b.audit("outage of the cluster")
}

// TestVerdictIsWithdrawn drains a node, and then drains another, lets the page's node hang, and stops Consul.
func TestVerdictIsWithdrawn(t *testing.T) {
	t.Parallel()
	consul := testservice.Consul(t, consulproc.Options{})
	member := quern.Config{Consul: consul.Addr(), Cluster: "shop", Shards: 8}
	net, b := networkTo(t, openNodes(t, member, member, member)[0]), newPage(t)
	b.Refusals = true
	b.Open(net.URL + "/console/#/nodes")
	b.Shows("#nodes", `(ready\s+voter\s+[23]\s.*){3}`)
	const safe = `n2\s+drained\s+voter\s+0\s+Can be stopped`
	b.Use("Drain n2")
	b.Use("Drain")
	b.Shows("#nodes", safe)

	b.Use("Drain n3")
	b.Use("Drain")
	b.Shows("#nodes", `Do not stop\s[^\n]*n3 is out of service too.*n3\s+drained.*Do not stop\s[^\n]*n2 is out of service too`)
	b.audit("two drained nodes")
	b.Use("End the drain of n3")
	b.Use("End the drain")
	b.Shows("#nodes", safe)

	hold, release := holdReplies(t)
	net.disturb("/", hold)
	b.Shows("#nodes", `n2\s+drained\s+voter\s+0\s+Unknown`)
	b.Shows("#away", "^$") // no request has timed out yet
	release()
	b.Shows("#nodes", safe)

	consul.Stop()
	b.Shows("#nodes", `n2\s+drained\s+voter\s+0\s+Do not stop yet\s+Consul does not respond to 3 nodes`)
	b.audit("nodes without Consul")
}
