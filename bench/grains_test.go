package bench

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire/invoke"
)

// grainTargets opens a node with the given kinds, and returns the node and a client for that node.
func grainTargets(t *testing.T, kinds []*grains.Kind) map[string]handles.Invoker {
	t.Helper()
	node, err := quern.Open(t.Context(), quern.Config{Store: quern.StoreMemory, Listen: "127.0.0.1:0", Kinds: kinds})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = node.Close(context.Background()) })
	remote, err := client.Dial(t.Context(), node.GRPCAddr())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = remote.Close() })
	return map[string]handles.Invoker{"node": node, "client": remote}
}

// grainSum returns a grain's value.
func grainSum(t *testing.T, to handles.Invoker, key string) int64 {
	t.Helper()
	sum, err := grainGet.Call(t.Context(), to, key, nil)
	if err != nil {
		t.Fatal(err)
	}
	return sum.GetValue()
}

// This target ends a load after a given number of adds.
type enough struct {
	invoke.Batcher
	remaining chan struct{}
	end       func()
}

func (e enough) count(ops ...*handles.Operation) {
	for _, op := range ops {
		if !adds(op) {
			continue
		}
		select {
		case e.remaining <- struct{}{}:
		default:
			e.end()
		}
	}
}

func (e enough) Invoke(ctx context.Context, op *handles.Operation) error {
	e.count(op)
	return e.Batcher.Invoke(ctx, op)
}

func (e enough) InvokeAll(ctx context.Context, ops []*handles.Operation) {
	e.count(ops...)
	e.Batcher.InvokeAll(ctx, ops)
}

// TestGrainWorkload checks that the workload adds to an existing grain, and deletes the grains
// that the workload creates.
func TestGrainWorkload(t *testing.T) {
	t.Parallel()
	for name, to := range grainTargets(t, Kinds()) {
		for _, pipeline := range []int{1, 20} {
			before := grainSum(t, to, "mine0")
			if before == 0 {
				before = 42
				if _, err := grainAdd.Call(t.Context(), to, "mine0", wrapperspb.Int64(before)); err != nil {
					t.Fatal(err)
				}
			}
			ctx, cancel := context.WithCancel(t.Context())
			batcher, _ := to.(invoke.Batcher)
			r, err := Run(ctx, Config{
				Target: enough{batcher, make(chan struct{}, 2000), cancel}, Workload: "grain", Prefix: "mine", Keys: 10,
				Concurrency: 4, Pipeline: pipeline, Duration: time.Hour,
			})
			cancel()
			if err != nil {
				t.Fatal(err)
			}
			if !r.OK() || r.Acked < 2000 || r.Acked != r.Applied || r.Ops != r.Acked || r.Errors+r.Unknown != 0 || len(r.Notes) != 0 {
				t.Errorf("%s, pipeline %d: %+v", name, pipeline, r)
			}
			if kept, dropped := grainSum(t, to, "mine0"), grainSum(t, to, "mine1"); kept <= before || dropped != 0 {
				t.Errorf("%s, pipeline %d: the grain from before has %d after %d, that of the run %d", name, pipeline, kept, before, dropped)
			}
		}
	}
}

// TestATargetWithoutTheKind checks that the error names the missing kind and says how to register
// that kind.
func TestATargetWithoutTheKind(t *testing.T) {
	t.Parallel()
	for name, to := range grainTargets(t, nil) {
		_, err := Run(t.Context(), Config{Target: to, Workload: "grain"})
		if !errors.Is(err, failure.UnknownKind) || !strings.Contains(err.Error(), "serve.Main(bench.Kinds()...)") || !strings.Contains(err.Error(), "does not serve kind Bench") {
			t.Errorf("%s: %v", name, err)
		}
	}
}
