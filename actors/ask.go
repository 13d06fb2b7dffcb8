package actors

import (
	"context"
	"encoding/json"

	"github.com/quern-io/quern/handles"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// grainQuery is a read that the runtime itself sends to a grain on any node. The request and the
// reply are JSON.
type grainQuery struct {
	kind, key, method string
	request           []byte
}

// askGrains runs all queries concurrently and returns their decoded replies. An element is nil if
// its query got no valid reply.
func askGrains[A any](ctx context.Context, to handles.Invoker, questions []grainQuery) []*A {
	answers := make([]*A, len(questions))
	if to == nil {
		return answers
	}
	ops, replies := make([]*handles.Operation, len(questions)), make([]quernv1.GrainReply, len(questions))
	for i, q := range questions {
		ops[i] = &handles.Operation{Method: handles.GrainRead, Key: q.key, Reply: &replies[i], Request: &quernv1.GrainCommand{
			Kind: q.kind, Key: q.key, Method: q.method, Request: q.request, Encoding: quernv1.Encoding_ENCODING_JSON,
		}}
	}
	handles.InvokeAll(ctx, to, ops)
	for i, op := range ops {
		if a := new(A); op.Err == nil && json.Unmarshal(replies[i].GetReply(), a) == nil {
			answers[i] = a
		}
	}
	return answers
}
