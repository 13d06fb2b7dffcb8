package node

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

const (
	// maxMessages is the largest number of messages that one call retries or drops.
	maxMessages = 1000
	// stuckTimeout limits the time spent asking the nodes which shards have no stuck messages.
	stuckTimeout = time.Second
)

// ListStuck returns a page of the stuck messages of all nodes. It can fail with UNKNOWN_KIND,
// INVALID_FIELD or STORE_UNAVAILABLE.
func (n *Node) ListStuck(ctx context.Context, in *quernv1.MessageServiceListRequest) (*quernv1.MessageServiceListResponse, error) {
	if err := checkPage(in.GetPrefix(), in.GetLimit(), MaxPage); err != nil {
		return nil, err
	}
	in = proto.CloneOf(in)
	in.Limit = cmp.Or(in.GetLimit(), defaultPage)
	return n.runtime.ListStuck(ctx, in, func() map[uint32]bool { return n.shardsWithoutStuck(ctx) })
}

// shardsWithoutStuck returns the shards whose owners know that they have no stuck messages.
func (n *Node) shardsWithoutStuck(ctx context.Context) map[uint32]bool {
	var mu sync.Mutex // guards the variable found
	found := make(map[uint32]bool)
	add := func(shards []uint32) {
		mu.Lock()
		defer mu.Unlock()
		for _, shard := range shards {
			found[shard] = true
		}
	}
	if add(n.runtime.ShardsWithoutStuck()); n.member == nil {
		return found
	}
	ctx, cancel := context.WithTimeout(ctx, stuckTimeout)
	defer cancel()
	var all sync.WaitGroup
	for _, to := range n.member.seen().Members {
		if to.Passing && to.Incarnation != n.incarnation {
			all.Go(func() {
				shards, _ := n.member.router.ShardsWithoutStuck(ctx, to.Name, to.Addr) // after an error, the node's shards are read
				add(shards)
			})
		}
	}
	all.Wait()
	return found
}

// RetryMessages retries pending messages, on whichever nodes they wait. It fails with INVALID_FIELD
// if the request has no messages or too many. The response holds the errors of single messages.
func (n *Node) RetryMessages(ctx context.Context, in *quernv1.MessageServiceRetryRequest) (*quernv1.MessageServiceRetryResponse, error) {
	results, err := n.changeMessages(ctx, handles.GrainRetry, in.GetMessages())
	return &quernv1.MessageServiceRetryResponse{Results: results}, err
}

// DropMessages is like RetryMessages, but deletes the messages.
func (n *Node) DropMessages(ctx context.Context, in *quernv1.MessageServiceDropRequest) (*quernv1.MessageServiceDropResponse, error) {
	results, err := n.changeMessages(ctx, handles.GrainDrop, in.GetMessages())
	return &quernv1.MessageServiceDropResponse{Results: results}, err
}

// changeMessages calls handles.GrainRetry or handles.GrainDrop for each message.
func (n *Node) changeMessages(ctx context.Context, method string, refs []*quernv1.MessageRef) (*quernv1.MessageResults, error) {
	if len(refs) == 0 || len(refs) > maxMessages {
		return nil, failure.New(failure.InvalidField, "invalid number of messages: %d, want 1 to %d", len(refs), maxMessages)
	}
	out, batches := new(quernv1.MessageResults), [][]*quernv1.MessageRef{refs}
	if method == handles.GrainRetry { // refused messages must be resent in their order, but a batch is unordered
		batches = onePerGrain(refs)
	}
	for _, batch := range batches {
		ops := make([]*handles.Operation, len(batch))
		for i, ref := range batch {
			ops[i] = messageOperation(method, ref)
		}
		n.InvokeAll(ctx, ops)
		for i, op := range ops {
			switch e, known := errors.AsType[*failure.Error](op.Err); {
			case op.Err == nil:
				out.Done++
			case !known:
				return nil, op.Err
			case e.Reason == failure.InvalidField: // the request is well formed, so the grain has no such message
				out.Gone++
			default:
				out.Failures = append(out.Failures, &quernv1.MessageFailure{Ref: batch[i], Reason: e.Reason.String(), Message: e.Message})
			}
		}
	}
	return out, nil
}

// onePerGrain divides messages into batches, of which the i-th holds the i-th message of each grain.
func onePerGrain(refs []*quernv1.MessageRef) (batches [][]*quernv1.MessageRef) {
	counts := make(map[[2]string]int)
	for _, ref := range refs {
		grain := [2]string{ref.GetKind(), ref.GetKey()}
		i := counts[grain]
		if counts[grain]++; i == len(batches) {
			batches = append(batches, nil)
		}
		batches[i] = append(batches[i], ref)
	}
	return batches
}

func messageOperation(method string, ref *quernv1.MessageRef) *handles.Operation {
	id, _ := json.Marshal(ref.GetId()) // encoding a string cannot fail
	return &handles.Operation{
		Method: handles.GrainWrite, Key: ref.GetKey(), Reply: new(quernv1.GrainReply),
		Request: &quernv1.GrainCommand{Kind: ref.GetKind(), Key: ref.GetKey(), Method: method, Request: id, Encoding: quernv1.Encoding_ENCODING_JSON},
	}
}

// ListStuck implements server.Backend.
func (b memberBackend) ListStuck(ctx context.Context, in *quernv1.MessageServiceListRequest) (*quernv1.MessageServiceListResponse, error) {
	return b.member.node.ListStuck(ctx, in)
}

// RetryMessages implements server.Backend.
func (b memberBackend) RetryMessages(ctx context.Context, in *quernv1.MessageServiceRetryRequest) (*quernv1.MessageServiceRetryResponse, error) {
	return b.member.node.RetryMessages(ctx, in)
}

// DropMessages implements server.Backend.
func (b memberBackend) DropMessages(ctx context.Context, in *quernv1.MessageServiceDropRequest) (*quernv1.MessageServiceDropResponse, error) {
	return b.member.node.DropMessages(ctx, in)
}
