package server_test

import (
	"context"
	"errors"
	"iter"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/VictoriaMetrics/metrics"
	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/server"
)

// queried is a backend whose queries do what their lower bounds say: "wait", "panic", "unready", "large", or nothing.
type queried struct {
	fake

	waiting, ended chan struct{} // get a signal from each query that waits

	mu   sync.Mutex
	ways []string // "stream" or "call" for each query
}

func newQueried() *queried {
	b := &queried{waiting: make(chan struct{}, 2*wire.MaxQueries), ended: make(chan struct{}, 2*wire.MaxQueries)}
	b.answer = func(ctx context.Context, op *handles.Operation) error {
		in, ok := op.Request.(*quernv1.KeyServiceFindRequest)
		if !ok {
			return nil
		}
		b.mu.Lock()
		b.ways = append(b.ways, map[bool]string{true: "stream", false: "call"}[op.Passage != nil])
		b.mu.Unlock()
		out, _ := op.Reply.(*quernv1.KeyServiceFindResponse)
		out.Next = in.GetFrom()
		switch in.GetFrom() {
		case "wait":
			b.waiting <- struct{}{}
			<-ctx.Done()
			b.ended <- struct{}{}
			return ctx.Err()
		case "panic":
			panic("planted")
		case "unready":
			return failure.New(failure.IndexNotReady, "not yet")
		case "large":
			out.Grains = []*quernv1.FoundGrain{{State: strings.Repeat("x", wire.MaxQueryReply)}}
		}
		return nil
	}
	return b
}

// takeWays returns the ways by which the queries have arrived since the last call.
func (b *queried) takeWays() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	ways := strings.Join(b.ways, " ")
	b.ways = nil
	return ways
}

func find(ctx context.Context, c *client.Client, from string) error {
	in, out := &quernv1.KeyServiceFindRequest{Kind: "Order", From: from}, new(quernv1.KeyServiceFindResponse)
	err := c.Invoke(ctx, &handles.Operation{Method: invoke.KeyFind, Request: in, Reply: out})
	if err == nil && out.GetNext() != from {
		return errors.New("the reply belongs to another query")
	}
	return err
}

// dialForQueries returns a client whose next query will use the stream.
func dialForQueries(t *testing.T, b *queried, adjust ...func(*server.Config)) *client.Client {
	t.Helper()
	c, err := client.Dial(t.Context(), start(t, b, adjust...).GRPCAddr())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	if err := find(t.Context(), c, "small"); err != nil || b.takeWays() != "call" {
		t.Fatalf("the first query has returned %v, or has used the stream", err)
	}
	return c
}

func TestOnlySmallQueriesUseTheStream(t *testing.T) {
	t.Parallel()
	b, set := newQueried(), metrics.NewSet()
	c := dialForQueries(t, b, func(cfg *server.Config) { cfg.Metrics = set })
	for i, step := range []struct {
		from, ways string
		err        error
	}{
		{"small", "stream", nil},
		{"unready", "stream", failure.IndexNotReady},
		{"panic", "stream", failure.Internal},
		{strings.Repeat("long", wire.MaxQueryRequest/4), "call", nil},
		{"large", "stream call", nil},
		{"large", "call", nil},
		{"small", "call", nil},
		{"small", "stream", nil},
	} {
		err := find(t.Context(), c, step.from)
		if ways := b.takeWays(); ways != step.ways || !errors.Is(err, step.err) {
			t.Errorf("query %d has arrived as %q, and returned %v; want %q and %v", i, ways, err, step.ways, step.err)
		}
	}
	var page strings.Builder
	set.WritePrometheus(&page)
	if strings.Contains(page.String(), `reason="LIMIT"`) {
		t.Error("the metrics count a failure that no caller has seen")
	}
}

func TestSlowQueriesDelayNothingAndStopWhenCanceled(t *testing.T) {
	t.Parallel()
	b := newQueried()
	c := dialForQueries(t, b)
	ctx, cancel := context.WithCancel(t.Context())
	var callers sync.WaitGroup
	for range wire.MaxQueries {
		callers.Go(func() {
			if err := find(ctx, c, "wait"); !errors.Is(err, context.Canceled) {
				t.Errorf("a canceled query has returned %v", err)
			}
		})
		<-b.waiting
	}
	if n := strings.Count(b.takeWays(), "stream"); n != wire.MaxQueries/2 {
		t.Errorf("%d queries have used the stream, want %d", n, wire.MaxQueries/2)
	}
	if _, err := c.Counter("a").Add(t.Context(), 1); err != nil {
		t.Error(err)
	}
	cancel()
	callers.Wait()
	for range wire.MaxQueries {
		<-b.ended
	}
	if err := find(t.Context(), c, "small"); err != nil || b.takeWays() != "stream" {
		t.Errorf("a later query has returned %v, or has not used the stream", err)
	}
}

func TestAnInterceptorSeesTheQueriesOfAStream(t *testing.T) {
	t.Parallel()
	b := newQueried()
	var denies atomic.Bool
	c := dialForQueries(t, b, func(cfg *server.Config) {
		cfg.Intercept = func(ctx context.Context, to server.Target, next func(context.Context) error) error {
			if denies.Load() && to.Query && to.Kind == "Order" {
				return failure.New(failure.Denied, "not for you")
			}
			return next(ctx)
		}
	})
	if err := find(t.Context(), c, "small"); err != nil || b.takeWays() != "stream" {
		t.Errorf("the query has returned %v, or has not used the stream", err)
	}
	denies.Store(true)
	if err := find(t.Context(), c, "small"); !errors.Is(err, failure.Denied) || b.takeWays() != "" {
		t.Errorf("a denied query has returned %v, or has run", err)
	}
}

func TestStreamLimitsItsQueries(t *testing.T) { overBoth(t, streamLimitsItsQueries) }

func streamLimitsItsQueries(t *testing.T, openStream streamOpener) {
	t.Helper()
	b := newQueried()
	k := openStream(t, start(t, b))
	k.send(&quernv1.GrainServiceStreamRequest{Methods: []*quernv1.StreamMethod{{Ref: 2, Procedure: invoke.KeyFind.Procedure}}})
	send := func(id uint64, from string) {
		request, _ := proto.Marshal(&quernv1.KeyServiceFindRequest{Kind: "Order", From: from})
		k.send(operations(&quernv1.StreamOperation{Id: id, Method: 2, Request: request}))
	}
	send(1, strings.Repeat("x", wire.MaxQueryRequest))
	awaitReplies(t, k, 1, "LIMIT")
	k.send(batches(batchOf(1, 2, nil, "Order")))
	if failed := k.receive().GetBatches()[0].GetErrors(); len(failed) != 1 || failed[0].GetError().GetReason() != "INVALID_FIELD" {
		t.Errorf("a query in a batch has the errors %v", failed)
	}
	for id := range uint64(wire.MaxQueries) {
		send(id+1, "wait")
		<-b.waiting
	}
	send(wire.MaxQueries+1, "small")
	awaitReplies(t, k, 1, "LIMIT")
	k.send(operations(&quernv1.StreamOperation{})) // ends the stream, which must stop the queries
	_ = k.reason()
	for range wire.MaxQueries {
		<-b.ended
	}
}

func TestTheQueriesOfAStreamNeedTheirRight(t *testing.T) {
	t.Parallel()
	_, control := controlled(t, map[string][]string{"all": {"read Order *"}, "one": {"read Order a"}})
	k := openStream(t, overFrames(t, start(t, newQueried(), control)))
	request, _ := proto.Marshal(&quernv1.KeyServiceFindRequest{Kind: "Order"})
	for _, m := range []*handles.Method{invoke.KeyFind, invoke.KeyFindWhere, invoke.KeyTotal, invoke.KeyChanges} {
		for token, want := range map[string]string{"all": "", "one": "DENIED"} {
			k.send(&quernv1.GrainServiceStreamRequest{
				Token:      token,
				Methods:    []*quernv1.StreamMethod{{Ref: 2, Procedure: m.Procedure}},
				Operations: []*quernv1.StreamOperation{{Id: 1, Method: 2, Request: request}},
			})
			awaitReplies(t, k, 1, want)
		}
	}
}

// A cursor or a tag often comes straight from a URL, so it can have any bytes.
func TestAQueryWithBrokenTextFailsForGood(t *testing.T) {
	t.Parallel()
	c := dialForQueries(t, newQueried())
	for _, limit := range []uint32{0, 7} { // on the stream, and as a call
		for want, in := range map[failure.Reason]*quernv1.KeyServiceFindRequest{
			failure.InvalidCursor: {Kind: "Order", Limit: limit, After: "\xff"},
			failure.InvalidField:  {Kind: "Order", Limit: limit, Tag: "\xff"},
		} {
			err := c.Invoke(t.Context(), &handles.Operation{Method: invoke.KeyFind, Request: in, Reply: new(quernv1.KeyServiceFindResponse)})
			if !errors.Is(err, want) {
				t.Errorf("limit %d: got %v, want %v", limit, err, want)
			}
		}
	}
	if _, err := c.ListKeys(t.Context(), &quernv1.KeyServiceListRequest{Prefix: "\xff"}); !errors.Is(err, failure.InvalidField) {
		t.Errorf("a list has returned %v", err)
	}
}

// The loops over pages retry a node that cannot be reached, a follower even for ever.
func TestClosingAClientEndsItsQueries(t *testing.T) {
	t.Parallel()
	b := newQueried()
	c := dialForQueries(t, b)
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second) // is shorter than the retries of a page
	defer cancel()
	go func() {
		<-b.waiting
		_ = c.Close()
	}()
	for _, loop := range []struct {
		name string
		err  error
	}{
		{"a page in flight", firstError(invoke.FindGrains(ctx, c, &quernv1.KeyServiceFindRequest{Kind: "Order", From: "wait"}))},
		{"a follower", firstError(invoke.FollowChanges(ctx, c, &quernv1.KeyServiceChangesRequest{Kind: "Order"}))},
		{"a list of keys", firstError(handles.Keys(ctx, c, "Order", handles.KeyOptions{}))},
	} {
		if !errors.Is(loop.err, failure.Canceled) || !strings.Contains(loop.err.Error(), "the client is closed") {
			t.Errorf("%s has ended with %v", loop.name, loop.err)
		}
	}
}

func firstError[V any](all iter.Seq2[V, error]) error {
	for _, err := range all {
		if err != nil {
			return err
		}
	}
	return nil
}
