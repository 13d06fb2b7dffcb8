package web

import (
	"cmp"
	"errors"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/wire"
)

var envelopedErrors = connect.NewErrorWriter()

// writeError writes a failure in the protocol of its request.
func writeError(w http.ResponseWriter, r *http.Request, e *failure.Error) {
	errorResponse{failure: e, short: wantsShortErrors(r.Context())}.write(w, r)
}

// errorResponse is a failure, and the form in which a client gets it.
type errorResponse struct {
	failure *failure.Error
	short   bool // see short.go
	unknown bool // something may have been written, whatever the reason
	final   bool // a retry cannot help, whatever the reason
}

func (res errorResponse) write(w http.ResponseWriter, r *http.Request) {
	e := res.failure
	if hasEnvelopes(r) {
		c := connectError(e, detailsOf(e, res.short))
		res.setHeaders(c.Meta())
		_ = envelopedErrors.Write(w, r, c) // fails only if the client has gone
		return
	}
	res.setHeaders(w.Header())
	code := connect.Code(wire.Code(e))
	status := statusOf(code)
	if status == http.StatusBadRequest {
		status = e.Refusal().HTTP()
	}
	body := res.appendVerdict(append(make([]byte, 0, errorBytes), '{'))
	body = appendCause(body, code, messageOf(e))
	body = appendDetails(body, detailsOf(e, res.short), res.short)
	writeErrorJSON(w, status, body)
}

func (res errorResponse) setHeaders(h http.Header) {
	setFailure(h, res.failure)
	if res.unknown {
		h[httpOutcome] = []string{failure.Unknown.String()}
	}
}

// writeCallError writes the error of a unary call. An error of the protocol has a reason only if the request is wrong.
func writeCallError(w http.ResponseWriter, r *http.Request, err error) {
	if e := failureIn(err); e != nil {
		writeError(w, r, e)
		return
	}
	code, message := connect.CodeUnknown, err.Error()
	if c, ok := errors.AsType[*connect.Error](err); ok {
		code, message = c.Code(), c.Message()
	}
	body := []byte("{")
	if statusOf(code) == http.StatusBadRequest {
		res := errorResponse{failure: &failure.Error{Reason: failure.InvalidField}}
		res.setHeaders(w.Header())
		body = res.appendVerdict(body)
	}
	writeErrorJSON(w, statusOf(code), appendCause(body, code, message))
}

// writeErrorJSON closes the object in body, and sends it.
func writeErrorJSON(w http.ResponseWriter, status int, body []byte) {
	w.Header()["Content-Type"] = []string{jsonType}
	w.WriteHeader(status)
	_, _ = w.Write(append(body, '}')) // fails only if the client has gone
}

// statusOf returns the HTTP status that Connect's protocol has for a code.
func statusOf(code connect.Code) int {
	const clientClosed = 499
	switch code {
	case connect.CodeInvalidArgument, connect.CodeFailedPrecondition, connect.CodeOutOfRange:
		return http.StatusBadRequest
	case connect.CodeUnauthenticated:
		return http.StatusUnauthorized
	case connect.CodePermissionDenied:
		return http.StatusForbidden
	case connect.CodeNotFound:
		return http.StatusNotFound
	case connect.CodeAborted, connect.CodeAlreadyExists:
		return http.StatusConflict
	case connect.CodeResourceExhausted:
		return http.StatusTooManyRequests
	case connect.CodeCanceled:
		return clientClosed
	case connect.CodeUnimplemented:
		return http.StatusNotImplemented
	case connect.CodeUnavailable:
		return http.StatusServiceUnavailable
	case connect.CodeDeadlineExceeded:
		return http.StatusGatewayTimeout
	default:
		return http.StatusInternalServerError
	}
}

// hasEnvelopes reports whether a request is one of gRPC, gRPC-Web or a Connect stream.
func hasEnvelopes(r *http.Request) bool {
	contentType := first(r.Header, "Content-Type")
	if r.Method != http.MethodPost || contentType == jsonType {
		return false
	}
	protocol, _, hasCodec := strings.Cut(strings.ToLower(contentType), "+")
	if protocol == "application/connect" {
		return hasCodec && hasKnownVersion(r.Header)
	}
	return protocol == "application/grpc" || protocol == "application/grpc-web"
}

// shownFailure is a failure with the text that a client gets.
type shownFailure struct{ failure *failure.Error }

func (s shownFailure) Error() string { return messageOf(s.failure) }

// failureIn returns the failure that an error is or that connectError has converted, or else nil.
func failureIn(err error) *failure.Error {
	if e, ok := err.(*failure.Error); ok { //nolint:errorlint // an error of the protocol may wrap one
		return e
	}
	shown, _ := errors.AsType[shownFailure](err)
	return shown.failure
}

// connectFailure is like connectError, but also sets the headers. It is for the errors of a request's body, which
// Connect may be reading.
func connectFailure(e *failure.Error) *connect.Error {
	c := connectError(e, wire.Details(e))
	setFailure(c.Meta(), e)
	return c
}

// connectError converts a failure to a Connect error. Connect numbers its codes as gRPC does.
func connectError(e *failure.Error, details []proto.Message) *connect.Error {
	c := connect.NewError(connect.Code(wire.Code(e)), shownFailure{e})
	for _, d := range details {
		if detail, err := connect.NewErrorDetail(d); err == nil {
			c.AddDetail(detail)
		}
	}
	return c
}

// setFailure sets the headers that describe a failure.
func setFailure(h http.Header, e *failure.Error) {
	h[httpReason] = []string{e.Reason.String()}
	setChallenge(h, e)
	if e.RetryAfter >= time.Second || e.NotNow() { // the header has whole seconds, and must not invite an early retry
		h.Set("Retry-After", strconv.FormatInt(int64((e.RetryAfter-1)/time.Second)+1, 10))
	}
	if refusal := string(e.Refusal()); refusal != "" {
		h[httpCode] = []string{refusal}
	}
	if e.Outcome() != e.Reason.Outcome() {
		h[httpOutcome] = []string{e.Outcome().String()}
	}
}

// messageOf returns the text that a page shows for a failure. A bare refusal has only its name, and its position
// in a transaction.
func messageOf(e *failure.Error) string {
	refusal := string(e.Refusal())
	if refusal != "" && e.Message != "" && position.FindString(e.Message) == e.Message {
		return e.Message + ": " + refusal
	}
	return cmp.Or(e.Message, refusal)
}

// setChallenge adds the WWW-Authenticate header that HTTP requires in a 401 response.
func setChallenge(h http.Header, e *failure.Error) {
	if e.Reason == failure.Unauthenticated && !slices.Contains(h["Www-Authenticate"], "Bearer") {
		h.Add("Www-Authenticate", "Bearer")
	}
}
