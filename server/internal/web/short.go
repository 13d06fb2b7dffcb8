package web

import (
	"bytes"
	"context"
	"encoding/json"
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
	mediaType := strings.ToLower(r.Header.Get("Content-Type"))
	if r.Header.Get("Connect-Protocol-Version") != "" || isRPCType(mediaType) {
		return r
	}
	return r.WithContext(context.WithValue(r.Context(), shortKey{}, true))
}

func wantsShortErrors(ctx context.Context) bool { return ctx.Value(shortKey{}) != nil }

// detailsFor returns the details that the client of a request gets.
func detailsFor(ctx context.Context, e *failure.Error) []proto.Message {
	if wantsShortErrors(ctx) {
		return ownDetails(e)
	}
	return wire.Details(e)
}

// ownDetails returns only what a handler has added to a refusal.
func ownDetails(e *failure.Error) []proto.Message {
	if len(e.Details()) == 0 {
		return nil
	}
	return []proto.Message{&errdetails.ErrorInfo{Metadata: e.Details()}}
}

// shorten returns the short form of an error that Connect has encoded. The details of a refusal must come
// from ownDetails.
func shorten(body []byte, reason failure.Reason) []byte {
	var short struct {
		Code    string `json:"code"`
		Message string `json:"message,omitempty"`
		Details []struct {
			Debug json.RawMessage `json:"debug"`
		} `json:"details,omitempty"`
	}
	if !bytes.Contains(body, []byte(`"details"`)) || json.Unmarshal(body, &short) != nil {
		return body
	}
	if reason != failure.Refused {
		short.Details = nil
	}
	shortened, _ := json.Marshal(short) // has only strings and valid JSON
	return shortened
}
