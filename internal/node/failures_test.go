package node_test

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/node"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// TestEachFailedCallCountsOnce calls keys of all nodes through one node, from its own process and from clients.
func TestEachFailedCallCountsOnce(t *testing.T) {
	t.Parallel()
	inMembers(t, node.StoreReplicated, func(w *members) {
		w.kinds = []*grains.Kind{chores()}
		all := w.openAll("", "", "")
		callers := []handles.Invoker{node.Embedded{Node: all[0].Node}}
		for _, unary := range []bool{false, true} {
			c, err := client.DialWith(w.Context(), all[0].GRPCAddr(), client.Options{Dial: w.Network.Host("10.0.0.9").Dial, Unary: unary})
			if err != nil {
				w.Fatal(err)
			}
			defer c.Close()
			callers = append(callers, c)
		}
		const keys = 10
		for i := range keys {
			for _, to := range callers {
				for _, how := range []string{"", "refuse", "fail"} {
					_, _ = choreDo.Call(w.Context(), to, fmt.Sprint("k", i), how)
				}
			}
		}
		if err := all[0].SetReadOnly(w.Context(), true); err != nil {
			w.Fatal(err)
		}
		for i := range keys {
			_, _ = choreDo.Call(w.Context(), callers[0], fmt.Sprint("k", i), "")
		}
		w.pass(30 * time.Second)
		activity, _ := all[1].Activity(w.Context(), nil)
		got := failedCalls(activity)
		if want := (map[string]uint64{"HANDLER_FAILED": 3 * keys, "READ_ONLY": keys}); !maps.Equal(got, want) {
			w.Errorf("got the failed calls %v, want %v", got, want)
		}
	})
}

func failedCalls(activity *quernv1.MaintenanceServiceActivityResponse) map[string]uint64 {
	all := make(map[string]uint64)
	for _, point := range activity.GetPoints() {
		for reason, n := range point.GetFailed() {
			all[reason] += n
		}
	}
	return all
}

// slowWriter calls GrainService.WriteSlow.
type slowWriter struct{ handles.Invoker }

func (s slowWriter) Invoke(ctx context.Context, op *handles.Operation) error {
	op.Method = invoke.GrainWriteSlow
	return s.Invoker.Invoke(ctx, op)
}

// TestCallsThatTimeOutAreAProblem lets callers give up. A node rarely sees a deadline pass: a gRPC client cancels the call just
// before, an HTTP client has sent no deadline, and a stream gets a late reply.
func TestCallsThatTimeOutAreAProblem(t *testing.T) {
	t.Parallel()
	type caller func(ctx context.Context, to handles.Invoker, key string)
	slow := func(ctx context.Context, to handles.Invoker, key string) {
		_, _ = choreWait.Call(ctx, to, key, "1900ms")
	}
	asSlow := func(ctx context.Context, to handles.Invoker, key string) { slow(ctx, slowWriter{to}, key) }
	busy := func(ctx context.Context, to handles.Invoker, key string) { _, _ = choreDo.Call(ctx, to, key, "3ms") }
	waits := func(ctx context.Context, to handles.Invoker, key string) {
		_, _ = takeTicket.Call(ctx, to, key, ticketRequest{time.Minute})
	}
	const calls, short = 100, 200 * time.Millisecond
	for name, test := range map[string]struct {
		door             string
		call             caller
		deadline, cancel time.Duration
		want             uint64
	}{
		"embedded":                   {"embedded", slow, short, time.Hour, calls},
		"stream":                     {"stream", slow, short, time.Hour, calls},
		"batch":                      {"stream", busy, 2 * time.Millisecond, time.Hour, calls},
		"unary":                      {"unary", slow, short, time.Hour, calls},
		"unary WriteSlow":            {"unary", asSlow, short, time.Hour, calls},
		"canceled at the deadline":   {"unary", slow, short, short - time.Millisecond, calls},
		"canceled after a long wait": {"unary", slow, 0, 1500 * time.Millisecond, calls},
		"canceled at once":           {"unary", slow, 0, short, 0},
		"canceled early":             {"unary", slow, time.Minute, 1500 * time.Millisecond, 0},
		"canceled early on a stream": {"stream", slow, time.Minute, short, 0},
		"in time":                    {"stream", slow, 3 * time.Second, time.Hour, 0},
		"embedded wait":              {"embedded", waits, short, time.Hour, 0},
		"wait on a stream":           {"stream", waits, short, time.Hour, 0},
		"unary wait":                 {"unary", waits, short, time.Hour, 0},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			inMembers(t, node.StoreReplicated, func(w *members) {
				w.kinds = []*grains.Kind{chores(), booths()}
				n := w.openAll("", "", "")[0]
				var to handles.Invoker = node.Embedded{Node: n.Node}
				if test.door != "embedded" {
					c, err := client.DialWith(w.Context(), n.GRPCAddr(), client.Options{Dial: w.Network.Host("10.0.0.9").Dial, Unary: test.door == "unary"})
					if err != nil {
						w.Fatal(err)
					}
					defer c.Close()
					to = c
				}
				var all sync.WaitGroup
				for i := range calls {
					key := fmt.Sprint("k", i)
					_, _ = choreDo.Call(w.Context(), to, key, "") // opens the session
					all.Go(func() {
						ctx, cancel := context.WithCancel(context.WithoutCancel(w.Context()))
						defer cancel()
						defer time.AfterFunc(test.cancel, cancel).Stop()
						if test.deadline > 0 {
							var stop context.CancelFunc
							ctx, stop = context.WithTimeout(ctx, test.deadline)
							defer stop()
						}
						test.call(ctx, to, key)
					})
					w.pass(50 * time.Millisecond)
				}
				all.Wait()
				w.pass(20 * time.Second)
				activity, _ := n.Activity(w.Context(), nil)
				if got := failedCalls(activity); got["DEADLINE_EXCEEDED"] != test.want {
					w.Errorf("got the failed calls %v, want %d missed deadlines", got, test.want)
				}
				isTimeout := func(f *quernv1.Finding) bool { return strings.Contains(f.GetWhat(), "DEADLINE_EXCEEDED") }
				if slices.ContainsFunc(activity.GetFindings(), isTimeout) != (test.want > 0) {
					w.Errorf("the findings are %v", activity.GetFindings())
				}
			})
		})
	}
}
