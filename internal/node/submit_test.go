package node_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/node"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// unreadable is a request that panics when it is encoded.
type unreadable struct {
	*quernv1.CounterServiceAddRequest
}

func (unreadable) ProtoReflect() protoreflect.Message {
	panic("no message")
}

func openMemory(t *testing.T) *node.Node {
	t.Helper()
	n, err := node.Open(t.Context(), node.Config{Store: node.StoreMemory})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := n.Close(context.Background()); err != nil {
			t.Error(err)
		}
	})
	return n
}

// ended is a completer that sends the result on a channel.
type ended chan error

func (e ended) Completed(_ uint64, err error) { e <- err }

// TestRequestThatPanics checks that a request that panics fails, and does not affect its grain.
func TestRequestThatPanics(t *testing.T) {
	t.Parallel()
	n, end := openMemory(t), make(ended, 1)
	n.Submit(&handles.Operation{
		Method: invoke.CounterAdd, Key: "k", IdempotencyKey: "id",
		Request: unreadable{&quernv1.CounterServiceAddRequest{Key: "k"}}, Reply: &quernv1.CounterServiceAddResponse{},
	}, time.Time{}, end)
	if err := <-end; !errors.Is(err, failure.HandlerFailed) {
		t.Errorf("got %v, want HANDLER_FAILED", err)
	}
	if value, err := handles.NewCounter(n, "k").Add(t.Context(), 1); value != 1 || err != nil {
		t.Errorf("the next add returned %d, %v", value, err)
	}
}
