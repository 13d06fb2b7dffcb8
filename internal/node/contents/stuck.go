package contents

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// maxMessages is the largest number of messages that one call retries or drops.
const maxMessages = 1000

// ListStuck returns a page of the stuck messages of all nodes. It can fail with UNKNOWN_KIND,
// INVALID_FIELD or STORE_UNAVAILABLE.
func (s *Service) ListStuck(ctx context.Context, in *quernv1.MessageServiceListRequest) (*quernv1.MessageServiceListResponse, error) {
	if err := checkPage(in.GetPrefix(), in.GetLimit(), MaxPage); err != nil {
		return nil, err
	}
	in = proto.CloneOf(in)
	in.Limit = cmp.Or(in.GetLimit(), defaultPage)
	return s.cfg.Runtime.ListStuck(ctx, in, func() []*quernv1.StuckInboxes { return s.cfg.LocateStuck(ctx) })
}

// RetryMessages retries pending messages, on whichever nodes they wait. It fails with INVALID_FIELD
// if the request has no messages or too many. The response holds the errors of single messages.
// After such an error, the later messages of the same grain are not retried.
func (s *Service) RetryMessages(ctx context.Context, in *quernv1.MessageServiceRetryRequest) (*quernv1.MessageServiceRetryResponse, error) {
	results, err := s.changeMessages(ctx, invoke.GrainRetry, in.GetMessages())
	return &quernv1.MessageServiceRetryResponse{Results: results}, err
}

// DropMessages is like RetryMessages, but deletes the messages.
func (s *Service) DropMessages(ctx context.Context, in *quernv1.MessageServiceDropRequest) (*quernv1.MessageServiceDropResponse, error) {
	results, err := s.changeMessages(ctx, invoke.GrainDrop, in.GetMessages())
	return &quernv1.MessageServiceDropResponse{Results: results}, err
}

// changeMessages calls invoke.GrainRetry or invoke.GrainDrop for each message.
func (s *Service) changeMessages(ctx context.Context, method string, refs []*quernv1.MessageRef) (*quernv1.MessageResults, error) {
	if len(refs) == 0 || len(refs) > maxMessages {
		return nil, failure.New(failure.InvalidField, "invalid number of messages: %d, want 1 to %d", len(refs), maxMessages)
	}
	out, batches := new(quernv1.MessageResults), [][]*quernv1.MessageRef{refs}
	if method == invoke.GrainRetry { // refused messages must be resent in their order, but a batch is unordered
		batches = onePerGrain(refs)
	}
	failed := make(map[grainName]string) // the ID of each grain's message that has failed
	for _, batch := range batches {
		batch = slices.DeleteFunc(batch, func(ref *quernv1.MessageRef) bool {
			id, behind := failed[grainOf(ref)]
			if behind {
				out.Failures = append(out.Failures, &quernv1.MessageFailure{
					Ref: ref, Reason: failure.ConditionFailed.String(), Message: fmt.Sprintf("not retried, because it would overtake message %.40q", id),
				})
			}
			return behind
		})
		ops := make([]*handles.Operation, len(batch))
		for i, ref := range batch {
			ops[i] = messageOperation(method, ref)
		}
		s.cfg.Batcher.InvokeAll(ctx, ops)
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
				failed[grainOf(batch[i])] = batch[i].GetId()
			}
		}
	}
	return out, nil
}

type grainName struct{ kind, key string }

func grainOf(ref *quernv1.MessageRef) grainName { return grainName{ref.GetKind(), ref.GetKey()} }

// onePerGrain divides messages into batches, of which the i-th holds the i-th message of each grain.
func onePerGrain(refs []*quernv1.MessageRef) (batches [][]*quernv1.MessageRef) {
	counts := make(map[grainName]int)
	for _, ref := range refs {
		grain := grainOf(ref)
		i := counts[grain]
		counts[grain]++
		if i == len(batches) {
			batches = append(batches, nil)
		}
		batches[i] = append(batches[i], ref)
	}
	return batches
}

func messageOperation(method string, ref *quernv1.MessageRef) *handles.Operation {
	id, _ := json.Marshal(ref.GetId()) // encoding a string cannot fail
	return &handles.Operation{
		Method: invoke.GrainWrite, Key: ref.GetKey(), Reply: new(quernv1.GrainReply),
		Request: &quernv1.GrainCommand{Kind: ref.GetKind(), Key: ref.GetKey(), Method: method, Request: id, Encoding: quernv1.Encoding_ENCODING_JSON},
	}
}
