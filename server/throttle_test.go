package server_test

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/server"
)

// TestEmptyFramesAreReadSlowly checks that after 100 empty frames in a second, the server reads
// only one frame every 10 ms.
func TestEmptyFramesAreReadSlowly(t *testing.T) { overBoth(t, emptyFramesAreReadSlowly) }

func emptyFramesAreReadSlowly(t *testing.T, openStream streamOpener) {
	t.Helper()
	k := openStream(t, start(t, &fake{}))
	began := time.Now()
	for range 300 {
		k.send(&quernv1.GrainServiceStreamRequest{})
	}
	k.send(operations(addOf(t, 1, "a")))
	if r := k.receive().GetReplies(); len(r) != 1 || r[0].GetError() != nil {
		t.Errorf("got %v", r)
	}
	if took := time.Since(began); took < time.Second {
		t.Errorf("300 empty frames were read in %v", took)
	}
}

// TestFrameBeyondTheWindow checks that a single frame with more operations than the window ends
// the stream, even if the node answers the operations immediately. The client cannot have seen any
// of the replies before sending the frame.
func TestFrameBeyondTheWindow(t *testing.T) { overBoth(t, frameBeyondTheWindow) }

func frameBeyondTheWindow(t *testing.T, openStream streamOpener) {
	t.Helper()
	k := openStream(t, start(t, &fake{}))
	frame := make([]*quernv1.StreamOperation, k.hello.GetWindow()+2*256+1)
	for i := range frame {
		frame[i] = addOf(t, uint64(i+1), "a")
	}
	k.send(operations(frame...))
	if got := k.reason(); got != failure.Overloaded {
		t.Errorf("ended with %v", got)
	}
}

// TestWaitsAreBeyondTheWindow checks that operations that may wait do not count against the
// window. A frame may therefore hold more such operations than the window's size.
func TestWaitsAreBeyondTheWindow(t *testing.T) { overBoth(t, waitsAreBeyondTheWindow) }

func waitsAreBeyondTheWindow(t *testing.T, openStream streamOpener) {
	t.Helper()
	k := openStream(t, start(t, &fake{}))
	b, err := proto.Marshal(&quernv1.LockServiceAcquireRequest{Key: "a", Wait: durationpb.New(time.Second)})
	if err != nil {
		t.Fatal(err)
	}
	frame := operations()
	frame.Methods = []*quernv1.StreamMethod{{Ref: 2, Procedure: invoke.LockAcquire.Procedure}}
	for id := range uint64(5000) {
		frame.Operations = append(frame.Operations, &quernv1.StreamOperation{Id: id + 1, Method: 2, Request: b})
	}
	k.send(frame)
	for n := 0; n < len(frame.GetOperations()); {
		n += len(k.receive().GetReplies())
	}
}

// TestLargeRequestOfALargeReply checks that a single operation runs even if that operation alone
// exceeds the stream's byte limit.
func TestLargeRequestOfALargeReply(t *testing.T) { overBoth(t, largeRequestOfALargeReply) }

func largeRequestOfALargeReply(t *testing.T, openStream streamOpener) {
	t.Helper()
	k := openStream(t, start(t, &fake{}, func(c *server.Config) { c.MaxMessageBytes = 16 << 20 }))
	b, err := proto.Marshal(&quernv1.MapServiceGetRequest{Key: strings.Repeat("k", 5<<20)})
	if err != nil {
		t.Fatal(err)
	}
	frame := readsOf(t, 1)
	frame.Operations = append(frame.Operations, &quernv1.StreamOperation{Id: 2, Method: 2, Request: b})
	k.send(frame)
	for n := 0; n < 2; {
		n += len(k.receive().GetReplies())
	}
}

// TestLeavesAreNoEmptyFrames checks that a forwarding node is not throttled for sending one
// cancellation for each client that disconnects.
func TestLeavesAreNoEmptyFrames(t *testing.T) {
	t.Parallel()
	synctest.Test(t, testLeavesAreNoEmptyFrames)
}

func testLeavesAreNoEmptyFrames(t *testing.T) {
	const waits = 2000
	k := openInMemory(t, new(patient))
	b, err := proto.Marshal(&quernv1.LockServiceAcquireRequest{Key: "a", Wait: durationpb.New(time.Minute)})
	if err != nil {
		t.Fatal(err)
	}
	frame := operations()
	frame.Methods = []*quernv1.StreamMethod{{Ref: 2, Procedure: invoke.LockAcquire.Procedure}}
	for id := range uint64(waits) {
		frame.Operations = append(frame.Operations, &quernv1.StreamOperation{Id: id + 1, Method: 2, Request: b})
	}
	k.send(frame)
	began := time.Now()
	for id := range uint64(waits) {
		k.send(&quernv1.GrainServiceStreamRequest{Leaves: []uint64{id + 1}})
		if r := k.receive().GetReplies(); len(r) != 1 {
			t.Fatalf("got %v", r)
		}
	}
	if took := time.Since(began); took > 0 {
		t.Errorf("%d leaves took %v", waits, took)
	}
}

// TestLateCancelsAreNoEmptyFrames checks that a client may cancel each of its operations, even after its reply.
func TestLateCancelsAreNoEmptyFrames(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const calls = 1000
		k := openInMemory(t, new(fake))
		ask := func(id uint64) {
			k.send(operations(addOf(t, id, "a")))
			k.receive()
		}
		cancelAll := func() time.Duration {
			began := time.Now()
			for id := range uint64(calls) {
				k.send(&quernv1.GrainServiceStreamRequest{Leaves: []uint64{id + 1}})
			}
			ask(1)
			return time.Since(began)
		}
		for id := range uint64(calls) {
			ask(id + 1)
		}
		if took := cancelAll(); took > time.Second {
			t.Errorf("the first cancellations took %v", took)
		}
		if took := cancelAll(); took < time.Second {
			t.Errorf("the repeated cancellations took only %v", took)
		}
	})
}
