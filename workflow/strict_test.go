package workflow_test

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/node"
	"github.com/quern-io/quern/workflow"
)

func TestRunKeepsItsMeaningOfATimeoutOfZero(t *testing.T) {
	t.Parallel()
	rollout := cluster.NewFeatures(slices.DeleteFunc(actors.Features(), func(name string) bool { return name == "strict-runs" })...)
	for name, c := range map[string]struct {
		before, after bool             // the setting Strict
		features      cluster.Features // at the start of the run
		timeout       time.Duration
		want          workflow.Phase
	}{
		"strict":             {before: true, after: true, want: workflow.Failed},
		"turned off":         {before: true, want: workflow.Failed},
		"turned on":          {after: true, want: workflow.Running},
		"begun in a rollout": {before: true, after: true, features: rollout, want: workflow.Running},
		"forever":            {before: true, after: true, timeout: workflow.Forever, want: workflow.Running},
	} {
		inBubble(t, func(t *testing.T, n *realNode) {
			kind := newBank().orders(func(w *workflow.Run, _ int) (string, error) {
				if w.Round() == 0 {
					return "", errors.Join(w.Sleep("restart", time.Minute), order.Again(0))
				}
				return note.Wait(w, c.timeout)
			})
			open := func(strict bool, features cluster.Features) {
				n.stop()
				cfg := node.Config{Store: node.StoreMemory, Shards: 2, Strict: strict, Kinds: []*grains.Kind{kind}}
				opened, err := node.OpenIn(t.Context(), cfg, node.Environment{Store: n.store, Features: features})
				n.must(err)
				n.Node = opened
			}
			open(c.before, c.features)
			do(t, n, order.Start, "o", 0)
			open(c.after, "")
			n.Advance(2 * time.Minute)
			if s := status(t, n, order, "o"); s.Phase != c.want || errors.Is(s.Fault.Err(), workflow.TimedOut) != c.want.Final() {
				t.Errorf("%s: the run is %+v, want %s", name, s, c.want)
			}
		})
	}
}
