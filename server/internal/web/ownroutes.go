package web

import (
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"mime"
	"net/http"
	"regexp"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/wire"
	"github.com/quern-io/quern/internal/wire/callinfo"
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

// RouteFunc runs the function of a program's own route, and returns its reply.
type RouteFunc = func(http.ResponseWriter, *http.Request) (any, error)

// ServeJSON serves a request to a program's own route. It decodes the body into the pointer in, calls run,
// and sends the reply or the error in the same form as a method's. The request's context should count the
// route's writes; see callinfo.CountWrites. The request counts against the memory, which may be nil.
func ServeJSON(w http.ResponseWriter, r *http.Request, memory *listen.Memory, in any, run RouteFunc) {
	var key string
	var text []byte
	read := func(body *requestBody) (refused *failure.Error) {
		text, refused = readRequest(w, body, in)
		if refused == nil {
			key, refused = wire.IdempotencyKey(r.Header, httpIdempotencyKey, r.URL.Query())
		}
		return refused
	}
	serveRoute(w, r, memory, read, func(w http.ResponseWriter) {
		if key != "" {
			respondOnce(w, r, key, text, run)
			return
		}
		r.Header.Set(httpIdempotencyKey, newIdempotencyKey()) // a route may derive its own keys from the header
		respond(w, r, run)
	})
}

// readFunc checks and decodes the request of a route.
type readFunc = func(*requestBody) *failure.Error

func serveRoute(w http.ResponseWriter, r *http.Request, memory *listen.Memory, read readFunc, answer func(http.ResponseWriter)) {
	admit.NoStream(r.Context())
	refused := admit.TooLarge(maxJSONBytes)
	if r.ContentLength <= maxJSONBytes {
		serve := func(w http.ResponseWriter, _ *http.Request) { // the caller reads the body from r, and not from a copy
			body := &requestBody{request: r, memory: memory, maxBytes: maxJSONBytes}
			defer body.release()
			if unread := read(body); unread != nil {
				writeRouteError(w, r, unread, false)
				return
			}
			answer(w)
		}
		refused = withMemory(w, r, memory, listen.Call, listen.ConnBytes, http.HandlerFunc(serve))
	}
	if refused != nil {
		writeRouteError(w, r, refused, false)
	}
}

func respond(w http.ResponseWriter, r *http.Request, run RouteFunc) {
	own := &ownResponse{ResponseWriter: w, presetType: w.Header().Get("Content-Type")}
	reply, err := run(own, r)
	if w.Header().Get("Set-Cookie") != "" {
		w.Header().Set(httpCookies, "changed")
	}
	if err == nil {
		err = own.finish(reply)
	}
	if err == nil {
		return
	}
	shown := routeFailure(r, err)
	if own.status >= http.StatusMultipleChoices { // the function has reported the failure in its own way
		own.send()
	}
	if !own.sent || !own.hasBody {
		w.Header().Del("Content-Length")
		writeRouteError(w, r, shown, callinfo.From(r.Context()).MayHaveWritten())
	}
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
	errorResponse{failure: e, short: true, unknown: wrote}.write(w, r)
}

// readRequest checks a request from a page or from a client of the program, and decodes it into the pointer in. It returns the JSON.
func readRequest(w http.ResponseWriter, body *requestBody, in any) ([]byte, *failure.Error) {
	r := body.request
	if refused := checkOrigin(r); refused != nil {
		return nil, refused
	}
	// A page of another origin can send this type only if the program has approved it with CORS.
	if mediaType, _, _ := mime.ParseMediaType(r.Header.Get("Content-Type")); mediaType != jsonType || r.Method != http.MethodPost {
		return nil, failure.New(failure.InvalidField, "the request must be a POST with Content-Type: %s", jsonType)
	}
	if refused := body.read(w); refused != nil {
		return nil, refused
	}
	text, refused := body.text()
	if refused != nil {
		return nil, refused
	}
	return text, decodeValue(text, in)
}

// newIdempotencyKey returns a key that cannot be guessed. It begins with the time, so that the latest results of a grain are
// stored together.
func newIdempotencyKey() string { return fmt.Sprintf("%012x%s", time.Now().UnixMilli(), rand.Text()) }
