package routing_test

import (
	"runtime"
	"testing"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/cluster/routing"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/sys/machine"
	"github.com/quern-io/quern/internal/test/rig/tier"
	"github.com/quern-io/quern/internal/wire/invoke"
	"github.com/quern-io/quern/internal/wire/op"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// echo is a runtime that replies immediately.
type echo struct{ *local }

func (e echo) Submit(op *handles.Operation, _ time.Time, done op.Completer) {
	op.Origin = handles.Origin{Node: e.node.name, Shard: op.Origin.Shard}
	if out, ok := op.Reply.(*quernv1.CounterServiceAddResponse); ok {
		out.Value, out.Applied = 1_000_000, 1
	}
	done.Completed(1, nil)
}

func (e echo) SubmitCommands(c *op.Commands, places []uint32) {
	for _, place := range places {
		c.List[place].Node, c.List[place].Epoch = e.node.name, 1
	}
	c.Done.Finished(places)
}

type nothing struct{}

func (nothing) Completed(uint64, error) {}
func (nothing) Finished([]uint32)       {}

// TestLocalCallsCostNothing checks that the router adds no allocations to local calls.
func TestLocalCallsCostNothing(t *testing.T) {
	n := alone(t, nil)
	defer n.end(t)
	r, err := routing.New(routing.Config{Local: echo{n.local}, View: n.view})
	if err != nil {
		t.Fatal(err)
	}
	n.own(1, 1)
	o := addOf(keyOf(1, 0))
	o.Placed, o.Origin.Shard = true, 1
	commands, places := &op.Commands{List: []op.Command{{Shard: 1}}, Done: nothing{}}, []uint32{0}
	for name, call := range map[string]func(){
		"Submit":   func() { r.Submit(o, time.Time{}, nothing{}) },
		"commands": func() { r.SubmitCommands(commands, places) },
		"Invoke":   func() { _ = r.Invoke(t.Context(), o) },
	} {
		want := 0.0
		if name == "Invoke" { // the fake's Invoke allocates
			want = testing.AllocsPerRun(100, func() { _ = n.local.Invoke(t.Context(), o) })
		}
		o.Origin.Shard = 1
		if got := testing.AllocsPerRun(1000, call); got > want {
			t.Errorf("%s: %v allocations, %v without a router", name, got, want)
		}
	}
}

// TestPassingOnAllocatesNothing checks that neither the forwarding node nor its link allocates per
// operation.
func TestPassingOnAllocatesNothing(t *testing.T) {
	if tier.Race {
		t.Skip("counts allocations, which the race detector distorts")
	}
	w := newTestCluster()
	w.echo = true
	a := w.start(t, "a")
	w.start(t, "b")
	const batch, rounds = 100, 100
	mallocs := map[string]float64{}
	for _, owner := range []string{"a", "b"} {
		for shard := range uint32(shards) {
			w.give(owner, shard)
		}
		c := a.dial(t, client.Options{OneNode: true})
		ops := make([]*handles.Operation, batch)
		for i := range ops {
			ops[i] = &handles.Operation{
				Method: invoke.CounterGet, Key: keyOf(uint32(i)%shards, i),
				Request: &quernv1.CounterServiceGetRequest{Key: keyOf(uint32(i)%shards, i)}, Reply: &quernv1.CounterServiceGetResponse{},
			}
		}
		run := func(n int) {
			for range n {
				c.InvokeAll(t.Context(), ops)
				for _, op := range ops {
					if op.Err != nil {
						t.Fatal(op.Err)
					}
				}
			}
		}
		run(rounds)
		if got := ops[0].Origin.Node; got != owner {
			t.Fatalf("answered by %s, not %s", got, owner)
		}
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		run(rounds)
		runtime.ReadMemStats(&after)
		mallocs[owner] = float64(after.Mallocs-before.Mallocs) / (batch * rounds)
	}
	if extra := mallocs["b"] - mallocs["a"]; extra > 0.3 {
		t.Errorf("%.2f allocations for each operation that is passed on, %.2f for one that is not", mallocs["b"], mallocs["a"])
	}
}

// BenchmarkPass measures the total CPU time of an operation, including the client's, when it is
// sent to the owner directly and through another node. The runtime does almost no work here, so
// the ratio is an upper bound.
func BenchmarkPass(b *testing.B) {
	w := newTestCluster()
	w.echo = true
	one, two := w.start(b, "a"), w.start(b, "b")
	for shard := range uint32(shards) {
		w.give("b", shard)
	}
	for _, way := range []struct {
		name string
		to   *node
	}{{"direct", two}, {"passed", one}} {
		b.Run(way.name, func(b *testing.B) {
			c := way.to.dial(b, client.Options{})
			const batch = 100
			ops := make([]*handles.Operation, batch)
			for i := range ops {
				ops[i] = addOf(keyOf(uint32(i)%shards, i))
			}
			c.InvokeAll(b.Context(), ops)
			b.ReportAllocs()
			b.ResetTimer()
			before := machine.CPUTime()
			for n := 0; n < b.N; n += batch {
				c.InvokeAll(b.Context(), ops)
			}
			b.StopTimer()
			b.ReportMetric(float64((machine.CPUTime()-before).Nanoseconds())/float64(max(b.N, batch)), "cpu-ns/op")
			for _, op := range ops {
				if op.Err != nil {
					b.Fatal(op.Err)
				}
			}
		})
	}
}
