package web

import (
	"bytes"
	"maps"
	"net/http"
	"slices"

	"github.com/quern-io/quern/internal/wire/ownroute"
)

// respondOnce is like respond for a request with an idempotency key. If the request is a repeat, it sends the answer of the first try.
func respondOnce(w http.ResponseWriter, r *http.Request, key string, body []byte, function RouteFunc) {
	run, ctx := ownroute.Start(r, key, body)
	kept := &keptResponse{ResponseWriter: w, run: run, preset: w.Header().Clone()}
	var response *ownroute.Response
	defer func() { run.End(response) }() // also after a panic
	respond(kept, r.WithContext(ctx), func(w http.ResponseWriter, r *http.Request) (any, error) {
		reply, err := function(w, r)
		run.Returned(err)
		if run.Repeat() != nil {
			return nil, nil // the error comes from a call that the run has refused, and must not be logged
		}
		return reply, err
	})
	if repeat := run.Repeat(); repeat != nil {
		kept.replace(r, repeat)
		return
	}
	response = &kept.response
}

// keptResponse records the response of a run, or discards it if the request is a repeat.
type keptResponse struct {
	http.ResponseWriter

	run      *ownroute.Run
	preset   http.Header       // the headers of the middleware, which sets them again for a repeat
	response ownroute.Response // what has been sent; its body ends soon after the limit
}

// WriteHeader implements http.ResponseWriter.
func (k *keptResponse) WriteHeader(status int) {
	if k.run.Repeat() != nil || k.response.Status != 0 {
		return
	}
	if status >= http.StatusOK {
		k.response.Status = status
		k.response.Header = k.Header().Clone() // before a middleware adds one such as Content-Encoding
		maps.DeleteFunc(k.response.Header, func(name string, values []string) bool { return slices.Equal(values, k.preset[name]) })
	}
	k.ResponseWriter.WriteHeader(status)
}

// Write implements http.ResponseWriter. It hides that the client has left, so that the function completes the response for a repeat.
func (k *keptResponse) Write(p []byte) (int, error) {
	if k.run.Repeat() != nil {
		return len(p), nil
	}
	k.WriteHeader(http.StatusOK)
	room := ownroute.MaxResponseBytes + 1 - len(k.response.Body)
	k.response.Body = append(k.response.Body, p[:min(len(p), room)]...)
	n, err := k.ResponseWriter.Write(p)
	if len(p) < room {
		return len(p), nil
	}
	return n, err
}

// Flush implements http.Flusher.
func (k *keptResponse) Flush() {
	if k.run.Repeat() == nil {
		k.WriteHeader(http.StatusOK)
		flush(k.ResponseWriter)
	}
}

// Unwrap returns the underlying writer, for use by http.ResponseController.
func (k *keptResponse) Unwrap() http.ResponseWriter { return k.ResponseWriter }

// replace sends the answer to a repeat.
func (k *keptResponse) replace(r *http.Request, repeat *ownroute.Repeat) {
	w, first := k.ResponseWriter, repeat.Response
	if k.response.Status != 0 { // the function has flushed a part of its response before its first call
		rest, continues := bytes.CutPrefix(first.Body, k.response.Body)
		if !continues || first.Status != k.response.Status {
			panic(http.ErrAbortHandler) //nolint:forbidigo // only a broken connection tells the client that the response is incomplete
		}
		_, _ = w.Write(rest) // fails only if the client has gone
		return
	}
	clear(w.Header())
	maps.Copy(w.Header(), k.preset)
	if e := repeat.Err; e != nil {
		errorResponse{failure: e, short: true, unknown: true, final: repeat.Final}.write(w, r)
		return
	}
	maps.Copy(w.Header(), first.Header)
	w.WriteHeader(first.Status)
	_, _ = w.Write(first.Body) // fails only if the client has gone
}
