package web

import (
	"context"
	"net/http"
	"strings"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/wire"
)

// Connect's form of an error has details, which repeat its other members in protobuf and may name nodes. A
// short error lacks them. It keeps only the details that a handler has added to its refusal, at the place
// where all releases of the JavaScript module look for them.

// shortKey marks the context of a request whose errors are short.
type shortKey struct{}

// withShortErrors marks a request, unless it comes from a client of Connect or gRPC-Web, which needs the details.
func withShortErrors(r *http.Request) *http.Request {
	mediaType := strings.ToLower(first(r.Header, "Content-Type"))
	if first(r.Header, httpVersion) != "" || isRPCType(mediaType) {
		return r
	}
	return r.WithContext(context.WithValue(r.Context(), shortKey{}, true))
}

func wantsShortErrors(ctx context.Context) bool { return ctx.Value(shortKey{}) != nil }

// detailsOf returns the details of an error. A short one has only what a handler has added to a refusal.
func detailsOf(e *failure.Error, short bool) []proto.Message {
	switch {
	case !short:
		return wire.Details(e)
	case e.Reason != failure.Refused || len(e.Details()) == 0:
		return nil
	default:
		return []proto.Message{&errdetails.ErrorInfo{Metadata: e.Details()}}
	}
}
