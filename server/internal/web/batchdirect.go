package web

import (
	"context"
	"net/http"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/server/internal/listen"
)

// On the node's own listener, where no middleware sees it, a call in a batch needs no http.Request.

// hasOptions reports whether a call has a header that changes how it is read or run.
func hasOptions(h http.Header) bool {
	return h["Content-Encoding"] != nil || h[httpVersion] != nil || h[httpTimeout] != nil
}

// directTransport implements admit.Transport for a call whose headers nobody reads.
type directTransport struct{}

func (directTransport) Answered(context.Context, handles.Origin) {}

func (directTransport) Fail(_ context.Context, e *failure.Error) error { return e }

// direct returns a function that serves the calls of a batch on the node's own listener, or nil if they need requests.
func (c *ownCalls) direct(batch *http.Request) func(*result, *call) {
	sample := new(call).request(batch)
	shared := grainOf(sample)
	if hasOptions(sample.Header) || shared.err != nil || !isOwnKind(batch.URL.Path) || c.routes.needsPulse(sample) {
		return nil
	}
	endpoint, memory := c.write.Over(directTransport{}), c.routes.cfg.Control.Memory
	return func(out *result, one *call) {
		size := int64(len(one.Request))
		taken := listen.RequestBytes + bodyCopies*size // as for a request
		if refused := memory.Take(listen.Call.ForBody(size), taken); refused != nil {
			writeError(out, sample, refused)
			return
		}
		defer memory.Release(taken)

		to := *shared
		to.key, to.once = one.Key, one.IdempotencyKey
		reply, err := c.run(batch.Context(), endpoint, &to, &rawMessage{bytes: one.Request, json: true})
		if err != nil {
			writeCallError(out, sample, err)
			return
		}
		out.adopt(reply, to.held)
	}
}
