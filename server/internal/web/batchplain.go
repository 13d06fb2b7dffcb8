package web

import (
	"bytes"
	"context"
	"net/http"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/server/internal/listen"
)

// The request of a call in a batch is plain JSON that has already been read, so the call needs Connect only to
// write an error. On the node's own listener, where no middleware sees it, it needs no http.Request either.

// callBody is the body of the request for a call in a batch.
type callBody struct {
	bytes.Reader

	json []byte
}

// Close implements io.Closer.
func (*callBody) Close() error { return nil }

// connectHeaders are the headers that change how Connect serves a call in JSON.
var connectHeaders = []string{"Accept-Encoding", "Content-Encoding", "Connect-Protocol-Version", "Connect-Timeout-Ms"}

// plainRequest returns the JSON of a call in a batch. It returns false for any other request, and if a header or a
// middleware has given Connect something to do.
func plainRequest(r *http.Request) ([]byte, bool) {
	body, ok := r.Body.(*callBody)
	if !ok || body.Len() < len(body.json) || r.Header.Get("Content-Type") != jsonType {
		return nil, false
	}
	for _, name := range connectHeaders {
		if r.Header[name] != nil {
			return nil, false
		}
	}
	return body.json, true
}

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

// servePlain serves a call for which plainRequest has returned the JSON.
func (c *ownCalls) servePlain(w http.ResponseWriter, r *http.Request, to *calledGrain, request []byte) {
	reply, err := c.run(r.Context(), c.write.Over(plainTransport{w.Header()}), to, &rawMessage{bytes: request, json: true})
	if err != nil {
		c.fail(w, r, err)
		return
	}
	w.Header().Set("Content-Type", jsonType)
	_, _ = w.Write(reply) // the batcher reports a reply that it has dropped
}

// fail lets Connect write the error of a call that has bypassed it.
func (c *ownCalls) fail(w http.ResponseWriter, r *http.Request, err error) {
	c.serveConnect(w, r, &calledGrain{err: c.routes.cfg.Control.Failure(r.Context(), r.URL.Path, err)})
}

// direct returns a function that serves the calls of a batch on the node's own listener, or nil if they need requests.
func (c *ownCalls) direct(batch *http.Request) func(*result, *call) {
	sample := new(call).request(batch)
	shared := grainOf(sample)
	if _, plain := plainRequest(sample); !plain || shared.err != nil || !isOwnKind(batch.URL.Path) || c.routes.needsPulse(sample) {
		return nil
	}
	endpoint := c.write.Over(plainTransport{})
	return func(out *result, one *call) {
		size := int64(len(one.Request))
		taken := listen.RequestBytes + bodyCopies*size // as for a request
		if refused := out.memory.Take(listen.Call.ForBody(size), taken); refused != nil {
			c.fail(out, one.request(batch), refused)
			return
		}
		defer out.memory.Release(taken)

		to := *shared
		to.key, to.once = one.Key, one.IdempotencyKey
		reply, err := c.run(batch.Context(), endpoint, &to, &rawMessage{bytes: one.Request, json: true})
		if err != nil {
			c.fail(out, one.request(batch), err)
			return
		}
		_, _ = out.Write(reply) // the batcher reports a reply that it has dropped
	}
}
