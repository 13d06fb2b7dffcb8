package node_test

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/node"
	"github.com/quern-io/quern/internal/op"
	"github.com/quern-io/quern/keyspace"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// unguarded is a request that panics when its guard is read.
type unguarded struct {
	*quernv1.CounterServiceAddRequest
}

func (unguarded) GetGuard() *quernv1.Guard {
	panic("no guard")
}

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

// submission returns a submission that adds to a counter in the given shard.
func submission(shard uint32, done op.Completer) *op.Submission {
	request := &quernv1.CounterServiceAddRequest{Key: "{l}"}
	return &op.Submission{
		Op: handles.Operation{
			Method: handles.CounterAdd, Key: "{l}", Request: request, Reply: &quernv1.CounterServiceAddResponse{},
			Placed: true, Origin: handles.Origin{Shard: shard},
		},
		Done: done,
	}
}

// TestListThatIsCutOff checks that every operation of a list completes even if submitting the list
// panics.
func TestListThatIsCutOff(t *testing.T) {
	t.Parallel()
	n := openMemory(t)
	shard := keyspace.Shard("{l}", n.Shards())
	for bad := range 4 {
		var first *op.Submission
		ends := make([]ended, 4)
		for i := range slices.Backward(ends) {
			ends[i] = make(ended, 2)
			s := submission(shard, ends[i])
			if i == 2 {
				s.Op.Method, s.Op.Key = handles.CounterAddMany, ""
				s.Op.Request = &quernv1.CounterServiceAddManyRequest{Keys: []string{"{l}a", "{l}b"}, IdempotencyKey: "id"}
				s.Op.Reply = &quernv1.CounterServiceAddManyResponse{}
			}
			if i == bad {
				s.Op.Method, s.Op.Request = handles.CounterAdd, unguarded{}
			}
			s.Next, first = first, s
		}
		if !panics(func() { n.SubmitList(first) }) {
			t.Fatal("it does not panic")
		}
		for i, end := range ends {
			if bad == 3 && i < bad { // already started, because a bulk add submits earlier operations first
				if err := <-end; err != nil {
					t.Errorf("operation %d, which was begun: %v", i, err)
				}
				continue
			}
			if len(end) != 1 {
				t.Fatalf("operation %d of a list whose operation %d panics has %d ends", i, bad, len(end))
			}
			if err := <-end; !errors.Is(err, failure.Internal) {
				t.Errorf("operation %d of a list whose operation %d panics: %v", i, bad, err)
			}
		}
	}
}

// TestRequestThatPanics checks that a request that panics does not affect the other requests in
// the same list.
func TestRequestThatPanics(t *testing.T) {
	t.Parallel()
	n := openMemory(t)
	shard := keyspace.Shard("{l}", n.Shards())
	ends := [3]ended{make(ended, 1), make(ended, 1), make(ended, 1)}
	first, bad, last := submission(shard, ends[0]), submission(shard, ends[1]), submission(shard, ends[2])
	bad.Op.IdempotencyKey, bad.Op.Request = "id", unreadable{&quernv1.CounterServiceAddRequest{Key: "{l}"}}
	again := bad.Op
	first.Next, bad.Next = bad, last
	n.SubmitList(first)
	one, failed, other := <-ends[0], <-ends[1], <-ends[2]
	if one != nil || !errors.Is(failed, failure.HandlerFailed) || other != nil {
		t.Errorf("%v, %v, %v", one, failed, other)
	}
	if n.Submit(&again, time.Time{}, ends[1]); !errors.Is(<-ends[1], failure.HandlerFailed) {
		t.Error("submitted alone, it has another end")
	}
	if value, err := handles.NewCounter(n, "{l}").Get(t.Context()); value != 2 || err != nil {
		t.Errorf("%d, %v", value, err)
	}
}

func panics(f func()) (yes bool) {
	defer func() { yes = recover() != nil }()
	f()
	return false
}
