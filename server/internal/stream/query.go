package stream

import (
	"context"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/wire"
	"github.com/quern-io/quern/internal/wire/invoke"
)

// A query can take long, so a stream treats it as an operation that may wait: it takes no room in the window, and the client
// can cancel it. It blocks its goroutine, and therefore gets one from the interceptors even if there is no interceptor.

var (
	errQueries      = failure.New(failure.Limit, "too many queries on this stream: limit %d; use a unary call", wire.MaxQueries)
	errQueryRequest = failure.New(failure.Limit, "the query is too large for a stream: limit %d bytes; use a unary call", wire.MaxQueryRequest)
	errQueryReply   = failure.New(failure.Limit, "the reply is too large for a stream: limit %d bytes; use a unary call", wire.MaxQueryReply)
	errQueryInBatch = failure.New(failure.InvalidField, "a query cannot be part of a batch")
)

// isQuery reports whether the operation reads the grains of all shards.
func (sub *submission) isQuery() bool { return sub.op.Method.Kind == invoke.KindKey }

// refuseQuery returns an error if the stream cannot take a query. s.mu must be held.
func (s *stream) refuseQuery(o *operation) *failure.Error {
	switch {
	case s.queries >= wire.MaxQueries:
		return errQueries
	case o.bytes > wire.MaxQueryRequest:
		return errQueryRequest
	default:
		return nil
	}
}

// query runs the operation on the calling goroutine. A panic fails only that operation.
func (i *interceptor) query(ctx context.Context) (err error) {
	defer func() {
		if reason := recover(); reason != nil {
			err = i.stream.panicked(reason)
		}
	}()
	return i.stream.service.backend.Invoke(ctx, &i.op)
}
