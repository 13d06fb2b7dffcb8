package client_test

import (
	"context"
	"slices"
	"sync/atomic"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// noWay imitates a proxy that has no upstream. It responds to a watch with one event, followed by
// an error that has no Quern reason. For every second watch, noWay sends only the error.
type noWay struct {
	quernv1.UnimplementedCounterServiceServer
	watches atomic.Int64
	silent  bool // never sends an event
}

func (w *noWay) Watch(_ *quernv1.CounterServiceWatchRequest, out grpc.ServerStreamingServer[quernv1.CounterServiceWatchResponse]) error {
	if n := w.watches.Add(1); n%2 == 1 && !w.silent {
		event := &quernv1.CounterServiceWatchResponse{Epoch: 1, Sequence: uint64(n), Event: &quernv1.CounterEvent{Value: n}}
		if err := out.Send(event); err != nil {
			return err
		}
	}
	return status.Error(codes.Unimplemented, "no route")
}

// TestWatchOutlivesAProxy checks that a proxy's errors do not end a watch that has already
// delivered an event. If the server is not a node, the watch must fail immediately.
func TestWatchOutlivesAProxy(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		silent bool
		want   []int64
	}{
		"begun":       {want: []int64{1, 3, 5}},
		"never begun": {silent: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			addr, _ := serveCounters(t, &noWay{silent: test.silent})
			ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
			defer cancel()
			var (
				got   []int64
				ended error
			)
			for e, err := range dial(t, addr).Counter("k").Watch(ctx) {
				if ended = err; err != nil {
					break
				}
				if got = append(got, e.Value); len(got) == 3 {
					break
				}
			}
			if !slices.Equal(got, test.want) || (ended != nil) != test.silent || ctx.Err() != nil {
				t.Errorf("got %v, %v", got, ended)
			}
		})
	}
}
