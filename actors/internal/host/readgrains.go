package host

import (
	"context"
	"encoding/json"

	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// GrainRead is a read of a grain. The request and the reply are JSON.
type GrainRead struct {
	Kind, Key, Method string
	Request           []byte
}

// ReadGrains runs all questions concurrently and returns their decoded replies. An element is nil if
// its question got no valid reply.
func ReadGrains[A any](ctx context.Context, to handles.Invoker, questions []GrainRead) []*A {
	answers := make([]*A, len(questions))
	if to == nil {
		return answers
	}
	ops := make([]*handles.Operation, len(questions))
	replies := make([]quernv1.GrainReply, len(questions))
	for i, q := range questions {
		ops[i] = &handles.Operation{Method: invoke.GrainRead, Key: q.Key, Reply: &replies[i], Request: &quernv1.GrainCommand{
			Kind: q.Kind, Key: q.Key, Method: q.Method, Request: q.Request, Encoding: quernv1.Encoding_ENCODING_JSON,
		}}
	}
	invoke.All(ctx, to, ops)
	for i, op := range ops {
		if a := new(A); op.Err == nil && json.Unmarshal(replies[i].GetReply(), a) == nil {
			answers[i] = a
		}
	}
	return answers
}
