package web

import (
	"bytes"
	"cmp"
	"context"
	"io"
	"net/http"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/text/textfile"
	"github.com/quern-io/quern/server/internal/listen"
)

// A call in plain JSON, alone or in a batch, needs Connect only to write an error or to compress a reply. A client
// cannot tell that its call has bypassed Connect. On the node's own listener, where no middleware sees it, a call in
// a batch needs no http.Request either.

// callBody is the body of the request for a call in a batch.
type callBody struct {
	bytes.Reader

	json []byte
}

// Close implements io.Closer.
func (*callBody) Close() error { return nil }

// connectHeaders are the headers that change how Connect reads or runs a call in JSON.
var connectHeaders = []string{"Content-Encoding", "Connect-Protocol-Version", "Connect-Timeout-Ms"}

// needsConnect reports whether the headers of a call ask for more than plain JSON.
func needsConnect(h http.Header) bool {
	for _, name := range connectHeaders {
		if h[name] != nil {
			return true
		}
	}
	return h.Get("Content-Type") != jsonType
}

// readPlain returns the JSON of a call as UTF-8. If the call must not run, readPlain puts the body back and returns
// false, so that Connect finds the same fault and reports it.
func readPlain(r *http.Request) ([]byte, bool) {
	if body, inBatch := r.Body.(*callBody); inBatch && body.Len() == len(body.json) {
		return body.json, true
	}
	raw, readErr := io.ReadAll(r.Body)
	_ = r.Body.Close() // nothing is left to read
	text, textErr := textfile.UTF8(raw)
	gone := len(raw) == 0 && r.ContentLength > 0
	if readErr != nil || textErr != nil || gone || r.Context().Err() != nil {
		r.Body = io.NopCloser(io.MultiReader(bytes.NewReader(raw), endOfBody{readErr}))
		return nil, false
	}
	if len(text) == 0 {
		return nil, true
	}
	return text, true
}

// endOfBody is an empty reader that fails with the given error, if there is one.
type endOfBody struct{ err error }

// Read implements io.Reader.
func (e endOfBody) Read([]byte) (int, error) { return 0, cmp.Or(e.err, io.EOF) }

// plainTransport implements admit.Transport for a call that bypasses Connect.
type plainTransport struct {
	header http.Header // of the response; nil if nobody reads it
}

func (t plainTransport) Answered(_ context.Context, o handles.Origin) {
	if t.header != nil {
		setOrigin(t.header, o)
	}
}

func (plainTransport) Fail(_ context.Context, e *failure.Error) error { return e }

// servePlain serves a call for which readPlain has returned the JSON.
func (c *ownCalls) servePlain(w http.ResponseWriter, r *http.Request, to *calledGrain, request []byte) {
	header := w.Header()
	reply, err := c.run(r.Context(), c.write.Over(plainTransport{header}), to, &rawMessage{bytes: request, json: true})
	switch {
	case err != nil:
		c.fail(w, r, err)
	case len(reply) >= compressFrom && r.Header["Accept-Encoding"] != nil:
		c.respond(w, r, &calledGrain{reply: reply})
	default:
		header["Content-Type"] = []string{jsonType}
		header["Accept-Encoding"] = []string{"gzip"}
		_, _ = w.Write(reply) // the client has gone, or the batcher reports the reply that it has dropped
	}
}

// fail lets Connect write the error of a call that has bypassed it.
func (c *ownCalls) fail(w http.ResponseWriter, r *http.Request, err error) {
	c.respond(w, r, &calledGrain{err: c.routes.cfg.Control.Failure(r.Context(), r.URL.Path, err)})
}

// respond lets Connect write the outcome of a call that has bypassed it. If the context had ended, Connect would
// report that instead.
func (c *ownCalls) respond(w http.ResponseWriter, r *http.Request, outcome *calledGrain) {
	r = r.WithContext(context.WithoutCancel(r.Context()))
	r.Body = http.NoBody
	c.serveConnect(w, r, outcome)
}

// direct returns a function that serves the calls of a batch on the node's own listener, or nil if they need requests.
func (c *ownCalls) direct(batch *http.Request) func(*result, *call) {
	sample := new(call).request(batch)
	shared := grainOf(sample)
	if needsConnect(sample.Header) || shared.err != nil || !isOwnKind(batch.URL.Path) || c.routes.needsPulse(sample) {
		return nil
	}
	endpoint, memory := c.write.Over(plainTransport{}), c.routes.cfg.Control.Memory
	return func(out *result, one *call) {
		size := int64(len(one.Request))
		taken := listen.RequestBytes + bodyCopies*size // as for a request
		if refused := memory.Take(listen.Call.ForBody(size), taken); refused != nil {
			c.fail(out, one.request(batch), refused)
			return
		}
		defer memory.Release(taken)

		to := *shared
		to.key, to.once = one.Key, one.IdempotencyKey
		reply, err := c.run(batch.Context(), endpoint, &to, &rawMessage{bytes: one.Request, json: true})
		if err != nil {
			c.fail(out, one.request(batch), err)
			return
		}
		out.adopt(reply, to.held)
	}
}
