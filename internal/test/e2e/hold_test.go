//go:build system

package e2e

import (
	"bufio"
	"context"
	"net/http"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/handles"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// holder returns a plain gRPC client for a node's LockService, like the one that a program in
// any language would use.
func holder(t *testing.T, node *quern.Node) quernv1.LockServiceClient {
	t.Helper()
	conn, err := grpc.NewClient(node.GRPCAddr(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	return quernv1.NewLockServiceClient(conn)
}

// TestHold checks that a lock is held until the Hold call ends, and that a second call waits for
// the lock in the meantime.
func TestHold(t *testing.T) {
	t.Parallel()
	node, _ := lockNode(t, quern.Config{DataDir: t.TempDir()})
	locks := holder(t, node)
	hold := func(ctx context.Context, owner string, wait *durationpb.Duration) grpc.ServerStreamingClient[quernv1.LockServiceHoldResponse] {
		stream, err := locks.Hold(ctx, &quernv1.LockServiceHoldRequest{Key: "k", Owner: owner, Ttl: durationpb.New(time.Hour), Wait: wait})
		if err != nil {
			t.Fatal(err)
		}
		return stream
	}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	stream := hold(ctx, "me", nil)
	first, err := stream.Recv()
	if err != nil || first.GetToken() == 0 || first.GetOwner() != "me" || first.GetSequence() != 1 || first.GetEpoch() == 0 {
		t.Fatalf("%v, %v", first, err)
	}
	if header, err := stream.Header(); err != nil || len(header.Get("quern-node")) != 1 {
		t.Errorf("headers %v, %v", header, err)
	}
	next := hold(t.Context(), "next", nil)
	queued(t, node.Lock("k"), 1)
	if _, err := hold(t.Context(), "", durationpb.New(0)).Recv(); status.Code(err) != codes.FailedPrecondition {
		t.Errorf("a hold that does not wait: %v", err)
	}
	cancel()
	second, err := next.Recv()
	if err != nil || second.GetOwner() != "next" || second.GetToken() <= first.GetToken() {
		t.Errorf("%v, %v", second, err)
	}
}

// TestHoldWhenTheNodeStops checks that the Hold call ends when the node stops, and that the lock
// is free after a restart.
func TestHoldWhenTheNodeStops(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	node, _ := lockNode(t, quern.Config{DataDir: dir})
	stream, err := holder(t, node).Hold(t.Context(), &quernv1.LockServiceHoldRequest{Key: "k", Ttl: durationpb.New(time.Hour)})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := stream.Recv(); err != nil {
		t.Fatal(err)
	}
	if err := node.Close(t.Context()); err != nil {
		t.Error(err)
	}
	if _, err := stream.Recv(); status.Code(err) != codes.Unavailable {
		t.Errorf("got %v", err)
	}
	node, _ = lockNode(t, quern.Config{DataDir: dir})
	g, err := node.Lock("k").Grant(t.Context(), handles.LockOptions{Owner: "o", Wait: -1})
	if err != nil || !g.Held {
		t.Errorf("%+v, %v", g, err)
	}
}

// TestHoldOverHTTP calls Hold as curl would. The node sends a line when it grants the lock, and
// releases the lock when the connection closes.
func TestHoldOverHTTP(t *testing.T) {
	t.Parallel()
	node, _ := lockNode(t, quern.Config{Store: quern.StoreMemory})
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+node.HTTPAddr()+"/quern.v1.LockService/Hold",
		strings.NewReader(`{"key":"k","owner":"me"}`))
	if err != nil {
		t.Fatal(err)
	}
	request.Header.Set("Content-Type", "application/json")
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()
	line, err := bufio.NewReader(response.Body).ReadString('\n')
	if err != nil || !strings.Contains(line, `"owner":"me"`) || !strings.Contains(line, `"ttl":"30s"`) {
		t.Errorf("%s, %v", line, err)
	}
	cancel()
	lease, err := node.Lock("k").Acquire(t.Context(), quern.LockOptions{})
	if err != nil {
		t.Fatal(err)
	}
	if err := lease.Release(t.Context()); err != nil {
		t.Error(err)
	}
}
