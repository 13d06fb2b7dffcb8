package node

import (
	"bufio"
	"context"
	"net"
	"net/http"

	"github.com/quern-io/quern/failure"
)

// routeResponse is the writer of a program's own route. It notes whether the route has failed. Once the handler has
// flushed it, it is a stream, and each further write must pass the rules that ask the called grain.
type routeResponse struct {
	http.ResponseWriter

	check  func() *failure.Error
	cancel context.CancelCauseFunc // of the request

	failed, flushed bool
	refused         *failure.Error // stays set, so that a stream has no gaps
}

// WriteHeader implements http.ResponseWriter.
func (r *routeResponse) WriteHeader(status int) {
	r.failed = status >= http.StatusInternalServerError
	r.ResponseWriter.WriteHeader(status)
}

// Write implements http.ResponseWriter.
func (r *routeResponse) Write(p []byte) (int, error) {
	if r.flushed && r.refused == nil {
		r.refused = r.check()
	}
	if r.refused != nil {
		r.cancel(r.refused)
		return 0, r.refused
	}
	return r.ResponseWriter.Write(p)
}

// Flush implements http.Flusher.
func (r *routeResponse) Flush() { _ = r.FlushError() }

// FlushError is for http.ResponseController.
func (r *routeResponse) FlushError() error {
	r.flushed = true
	return http.NewResponseController(r.ResponseWriter).Flush()
}

// Hijack implements http.Hijacker.
func (r *routeResponse) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	return http.NewResponseController(r.ResponseWriter).Hijack()
}

// Unwrap is for http.ResponseController.
func (r *routeResponse) Unwrap() http.ResponseWriter { return r.ResponseWriter }
