package web

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"strconv"
	"strings"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/server/internal/admit"
)

// This file serves every call whose body is one message in JSON or protobuf, which is Connect's unary protocol. The
// Connect library serves only the protocols that have envelopes: gRPC, gRPC-Web and streams.

const (
	httpTimeout = "Connect-Timeout-Ms"
	httpVersion = "Connect-Protocol-Version"

	// maxPresized limits the buffer that a request gets before its bytes have arrived.
	maxPresized = 64 << 10
)

// unaryFunc decodes a request, calls x.check, runs the call through x.over, and returns the encoded reply. An error
// must be a *failure.Error or a *connect.Error.
type unaryFunc func(ctx context.Context, x *exchange, request []byte) (reply []byte, _ error)

// exchange is one unary call. It implements admit.Transport.
type exchange struct {
	w        http.ResponseWriter
	r        *http.Request
	json     bool // the messages are JSON, and not protobuf
	endpoint admit.Endpoint
	info     callInfo
}

// unary returns the handler of a method. It passes the requests in other protocols to enveloped, which must use Connect.
func (rt *Routes) unary(answer unaryFunc, enveloped http.HandlerFunc) http.Handler {
	return typed(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if contentType := unaryType(r.Header); contentType != "" {
			rt.serveUnary(w, r, contentType, answer)
		} else {
			enveloped(unflushed{w}, r)
		}
	}))
}

// unflushed hides the method Flush, so that Connect sends a small reply in one piece, and with its length.
type unflushed struct{ http.ResponseWriter }

// Unwrap returns the underlying writer, for use by http.ResponseController.
func (w unflushed) Unwrap() http.ResponseWriter { return w.ResponseWriter }

// serveUnary serves a POST whose content type is a result of unaryType.
func (rt *Routes) serveUnary(w http.ResponseWriter, r *http.Request, contentType string, answer unaryFunc) {
	defer r.Body.Close()
	x := &exchange{w: w, r: r, json: contentType != protoType}
	x.info = callInfo{Context: r.Context(), request: r, contentType: contentType}
	reply, err := rt.runUnary(x, answer)

	header := w.Header()
	x.info.addHeaders(header)
	header["Accept-Encoding"] = []string{"gzip"}
	if err != nil {
		writeCallError(w, r, err)
		return
	}
	header["Content-Type"] = []string{contentType}
	if len(reply) >= compressFrom && acceptsGzip(r.Header) {
		header["Content-Encoding"] = []string{"gzip"}
		reply = compress(reply)
	}
	_, _ = w.Write(reply) // the client has gone, or the batcher reports the reply that it has dropped
}

// runUnary checks the headers, reads the request, and passes it to answer.
func (rt *Routes) runUnary(x *exchange, answer unaryFunc) ([]byte, error) {
	header := x.r.Header
	encoding := first(header, "Content-Encoding")
	if encoding != "" && encoding != "identity" && encoding != "gzip" {
		return nil, protocolError(connect.CodeUnimplemented, "unknown compression %q: supported encodings are gzip", encoding)
	}
	if !hasKnownVersion(header) {
		return nil, protocolError(connect.CodeInvalidArgument, `%s must be "1": got %q`, httpVersion, first(header, httpVersion))
	}
	if text := first(header, httpTimeout); text != "" {
		timeout, err := parseTimeout(text)
		if err != nil {
			return nil, protocolError(connect.CodeInvalidArgument, "parse timeout: %w", err)
		}
		ctx, cancel := context.WithTimeout(x.info.Context, timeout)
		defer cancel()
		x.info.Context = ctx //nolint:fatcontext // an exchange serves one call
	}
	request, err := x.read()
	if err == nil && encoding == "gzip" && len(request) > 0 {
		request, err = rt.gunzips.decompress(request)
	}
	if err != nil {
		return nil, err
	}
	return answer(&x.info, x, request)
}

// first is like Header.Get, for a name in canonical form.
func first(h http.Header, name string) string {
	if values := h[name]; len(values) > 0 {
		return values[0]
	}
	return ""
}

func hasKnownVersion(h http.Header) bool {
	version := first(h, httpVersion)
	return version == "" || version == "1"
}

func parseTimeout(text string) (time.Duration, error) {
	if len(text) > 10 {
		return 0, fmt.Errorf("%q has >10 digits", text)
	}
	millis, err := strconv.ParseInt(text, 10, 64)
	if err == nil && millis < 0 {
		err = fmt.Errorf("%q is negative", text)
	}
	return time.Duration(millis) * time.Millisecond, err
}

// acceptsGzip reports whether a client can read gzip, as one that sends it can.
func acceptsGzip(h http.Header) bool {
	for name := range strings.FieldsFuncSeq(first(h, "Accept-Encoding"), func(r rune) bool { return r == ',' || r == ' ' }) {
		if name == "gzip" {
			return true
		}
	}
	return first(h, "Content-Encoding") == "gzip"
}

// read returns the body as it was sent. Routes.bounded has limited it.
func (x *exchange) read() ([]byte, error) {
	if body := unreadCall(x.r); body != nil {
		return body.json, nil
	}
	body := bytes.NewBuffer(make([]byte, 0, min(max(0, x.r.ContentLength), maxPresized)+bytes.MinRead))
	size, err := body.ReadFrom(x.r.Body)
	if err == nil {
		return body.Bytes(), nil
	}
	if coded, ok := errors.AsType[*connect.Error](err); ok {
		return nil, coded
	}
	if limit, ok := errors.AsType[*http.MaxBytesError](err); ok { // a middleware has set it
		return nil, protocolError(connect.CodeResourceExhausted, "read first %d bytes of message: exceeded %d byte http.MaxBytesReader limit", size, limit.Limit)
	}
	for _, cause := range []error{err, x.info.Err()} {
		if code, ended := endCode(cause); ended {
			return nil, connect.NewError(code, err)
		}
	}
	return nil, protocolError(connect.CodeUnknown, "read message: %w", err)
}

// decode decodes the request of a built-in method.
func (x *exchange) decode(request []byte, into any) error {
	m, isMessage := into.(proto.Message)
	if x.json || !isMessage {
		return jsonCodec{keyInHeader: len(x.r.Header[httpIdempotencyKey]) > 0}.Unmarshal(request, into)
	}
	if err := proto.Unmarshal(request, m); err != nil {
		return fmt.Errorf("unmarshal into %T: %w", m, err)
	}
	return nil
}

// encode encodes the reply of a built-in method.
func (x *exchange) encode(out any) (reply []byte, err error) {
	if m, isMessage := out.(proto.Message); isMessage && !x.json {
		reply, err = proto.Marshal(m)
	} else {
		reply, err = jsonCodec{}.Marshal(out)
	}
	if err != nil {
		return nil, protocolError(connect.CodeInternal, "marshal message: %w", err)
	}
	return reply, nil
}

// check returns an error if the request could not be decoded, or if the call has ended before it could run.
func (x *exchange) check(undecodable error) error {
	if undecodable != nil {
		return protocolError(connect.CodeInvalidArgument, "unmarshal message: %w", undecodable)
	}
	if err := x.info.Err(); err != nil {
		code, _ := endCode(err)
		return connect.NewError(code, err)
	}
	return nil
}

// endCode returns the code for an error, and reports whether that error is a cancellation or a timeout.
func endCode(err error) (connect.Code, bool) {
	switch {
	case errors.Is(err, context.Canceled):
		return connect.CodeCanceled, true
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, os.ErrDeadlineExceeded):
		return connect.CodeDeadlineExceeded, true
	default:
		return connect.CodeUnknown, false
	}
}

// protocolError returns an error of the protocol itself. It has no details, and the text that Connect has for the same fault.
func protocolError(code connect.Code, format string, args ...any) error {
	return connect.NewError(code, fmt.Errorf(format, args...))
}

// over returns a copy of an endpoint that responds through x.
func (x *exchange) over(e *admit.Endpoint) *admit.Endpoint {
	x.endpoint = *e.Over(x)
	return &x.endpoint
}

func (x *exchange) Answered(_ context.Context, o handles.Origin) { setOrigin(x.w.Header(), o) }

func (*exchange) Fail(_ context.Context, e *failure.Error) error { return e }
