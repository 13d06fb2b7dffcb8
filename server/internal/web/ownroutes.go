package web

import (
	"bytes"
	"crypto/rand"
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"mime"
	"net/http"
	"reflect"
	"regexp"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/callinfo"
	"github.com/quern-io/quern/internal/plan"
	"github.com/quern-io/quern/server/internal/admit"
	"github.com/quern-io/quern/server/internal/listen"
)

// maxJSONBytes limits the request of a program's own route.
const maxJSONBytes = 1 << 20

// position matches the prefix with which a transaction names the call that was refused.
var position = regexp.MustCompile(`^operations\[\d+\](: |$)`)

// httpCookies is the header that tells the JavaScript module of new cookies, which scripts cannot see. The
// module then reconnects its views, because their user may have changed.
const httpCookies = "Quern-Cookies"

// ServeJSON serves a request to a program's own route. It decodes the body into the pointer in, calls run,
// and sends the reply or the error in the same form as a method's. The request's context should count the
// route's writes; see callinfo.CountWrites. The request counts against the memory, which may be nil.
func ServeJSON(w http.ResponseWriter, r *http.Request, memory *listen.Memory, in any, run func() (any, error)) {
	read := func(w http.ResponseWriter, r *http.Request) *failure.Error { return readRequest(w, r, in) }
	serveRoute(w, r, memory, read, run)
}

// readFunc checks and decodes the request of a route.
type readFunc = func(http.ResponseWriter, *http.Request) *failure.Error

func serveRoute(w http.ResponseWriter, r *http.Request, memory *listen.Memory, read readFunc, run func() (any, error)) {
	admit.NoStream(r.Context())
	refused := admit.TooLarge(maxJSONBytes)
	if r.ContentLength <= maxJSONBytes {
		serve := func(w http.ResponseWriter, r *http.Request) { respond(w, r, read, run) }
		refused = withMemory(w, r, memory, listen.Call, listen.ConnBytes, http.HandlerFunc(serve))
	}
	if refused != nil {
		writeRouteError(w, r, refused, false)
	}
}

func respond(w http.ResponseWriter, r *http.Request, read readFunc, run func() (any, error)) {
	reply, err := runRoute(w, r, read, run)
	if w.Header().Get("Set-Cookie") != "" {
		w.Header().Set(httpCookies, "changed")
	}
	if err != nil {
		writeRouteError(w, r, routeFailure(r, err), callinfo.From(r.Context()).MayHaveWritten())
		return
	}
	w.Header().Set("Content-Type", jsonType)
	_, _ = w.Write(reply) // the write fails only if the client has gone
}

// routeFailure returns the error of a route as its client gets it.
func routeFailure(r *http.Request, err error) *failure.Error {
	if e, ok := errors.AsType[*failure.Error](err); ok {
		shown := *e
		if e.Refusal() != "" { // pages show the message to people, who know nothing of a transaction's calls
			shown.Message = position.ReplaceAllString(e.Message, "")
		}
		return Conceal(r.Context(), slog.Default(), r.Pattern, &shown) //nolint:forbidigo // a route has no node
	}
	if refusal, ok := errors.AsType[failure.Refusal](err); ok {
		return refusal.Refuse("")
	}
	slog.ErrorContext(r.Context(), "a route has failed", slog.String("route", r.Pattern), slog.Any("err", err)) //nolint:sloglint // a route has no node
	return failure.New(failure.Internal, textFailed)
}

// writeRouteError sends the error of a route. The error's own outcome describes only one call, so the
// outcome of the request is unknown if the route may have written anything.
func writeRouteError(w http.ResponseWriter, r *http.Request, e *failure.Error, wrote bool) {
	response := withHeaders(connectError(e, ownDetails(e)), e)
	_ = errorWriter.Write(&withReason{ResponseWriter: w, wrote: wrote, short: true}, r, response) // fails only if the client has gone
}

// runRoute returns the reply of a route as JSON.
func runRoute(w http.ResponseWriter, r *http.Request, read readFunc, run func() (any, error)) ([]byte, error) {
	if refused := read(w, r); refused != nil {
		return nil, refused
	}
	out, err := run()
	if err != nil {
		return nil, err
	}
	return json.Marshal(out)
}

// readRequest checks a request from a page or from a client of the program, and decodes it into the pointer in.
func readRequest(w http.ResponseWriter, r *http.Request, in any) *failure.Error {
	if refused := checkOrigin(r); refused != nil {
		return refused
	}
	// A page of another origin can send this type only if the program has approved it with CORS.
	if mediaType, _, _ := mime.ParseMediaType(r.Header.Get("Content-Type")); mediaType != jsonType || r.Method != http.MethodPost {
		return failure.New(failure.InvalidField, "the request must be a POST with Content-Type: %s", jsonType)
	}
	body, refused := readBody(w, r, maxJSONBytes)
	if refused != nil {
		return refused
	}
	if err := decodeStrictly(body, in); err != nil {
		return unreadable(err)
	}
	if r.Header.Get("Idempotency-Key") == "" { // all such requests would otherwise be retries of the first
		r.Header.Set("Idempotency-Key", rand.Text())
	}
	return nil
}

// readBody reads the body of a request that withMemory has admitted.
func readBody(w http.ResponseWriter, r *http.Request, maxBytes int) ([]byte, *failure.Error) {
	body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, int64(maxBytes)))
	if _, tooLarge := errors.AsType[*http.MaxBytesError](err); tooLarge {
		return nil, admit.TooLarge(maxBytes)
	}
	if counted, ok := r.Body.(*countedBody); ok && counted.refused != nil {
		return nil, counted.refused
	}
	if err != nil {
		return nil, unreadable(err)
	}
	return body, nil
}

func unreadable(err error) *failure.Error {
	return failure.New(failure.InvalidField, "cannot read the request: %.200v", err.Error())
}

// decodeStrictly decodes one JSON value that has no unknown fields, and no null in place of a number. An empty
// body leaves the zero value.
func decodeStrictly(body []byte, into any) error {
	body = bytes.TrimSpace(bytes.TrimPrefix(body, []byte("\uFEFF")))
	if len(body) == 0 {
		return nil
	}
	values := json.NewDecoder(bytes.NewReader(body))
	values.DisallowUnknownFields()
	if err := values.Decode(into); err != nil {
		return err
	}
	if values.InputOffset() < int64(len(body)) {
		return errors.New("the JSON value is followed by more text")
	}
	if !bytes.Contains(body, []byte("null")) {
		return nil
	}
	if gap := plan.Of(reflect.TypeOf(into).Elem()).FindGap(body, nil, plan.Gap.IsNullNumber); gap != nil {
		return errors.New(gap.Describe("the JSON"))
	}
	return nil
}
