package web

import (
	"context"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/failure"
)

// An overloaded node sends the same error many times for each call that it runs, and Connect takes longer to
// encode the error's details than the node takes to refuse the call. So the last such body is kept.

// overloadBody is the JSON of an OVERLOADED error. It is immutable.
type overloadBody struct {
	message    string
	retryAfter time.Duration
	json       []byte
}

var lastOverload atomic.Pointer[overloadBody]

// prepareBody reports whether the call's writer will send the complete body of an error, so that Connect need not
// encode the details.
func prepareBody(ctx context.Context, e *failure.Error) bool {
	if e.Reason != failure.Overloaded || e.Owner != nil {
		return false
	}
	to, _ := ctx.Value(grainKey{}).(*calledGrain)
	if to == nil || to.writer.ResponseWriter == nil {
		return false
	}
	last := lastOverload.Load()
	if last == nil || last.message != e.Message || last.retryAfter != e.RetryAfter {
		out := new(result)
		writeError(out, &http.Request{Method: http.MethodPost, Header: http.Header{"Content-Type": {jsonType}}}, connectFailure(e))
		last = &overloadBody{e.Message, e.RetryAfter, out.body}
		lastOverload.Store(last)
	}
	to.writer.prepared = last
	return true
}

// preparedWriter is the writer of a call in plain JSON. Once it has a prepared body, it sends that body instead of
// the one that Connect writes.
type preparedWriter struct {
	http.ResponseWriter

	prepared *overloadBody
	refused  bool // the response has the status of OVERLOADED
}

// WriteHeader implements http.ResponseWriter.
func (w *preparedWriter) WriteHeader(status int) {
	w.refused = status == http.StatusTooManyRequests
	w.ResponseWriter.WriteHeader(status)
}

// Write implements http.ResponseWriter.
func (w *preparedWriter) Write(p []byte) (int, error) {
	if w.prepared == nil || !w.refused {
		return w.ResponseWriter.Write(p)
	}
	_, err := w.ResponseWriter.Write(w.prepared.json)
	return len(p), err
}

// Unwrap returns the underlying writer, for use by http.ResponseController.
func (w *preparedWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }
