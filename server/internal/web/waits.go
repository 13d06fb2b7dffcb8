package web

import (
	"bytes"
	"cmp"
	"maps"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/internal/wire"
	"github.com/quern-io/quern/server/internal/listen"
)

// Neither a client nor a proxy can tell a call that waits from a connection that is dead. So a client may ask for a
// pulse, which is an empty line among the results of a batch. The response to a single call becomes that of a batch
// once its first pulse is due.

// waitPulse is the time between pulses. The JavaScript module gives up a connection after three times as long.
const waitPulse = 10 * time.Second

// longPulse overflows the buffers of net/http, and so reaches the client even if a middleware hides Flush.
var longPulse = bytes.Repeat([]byte("\n"), 8<<10)

// pulseKey is the context key for the pulse of a batch whose client has asked for one.
type pulseKey struct{}

// pulse is empty until a call of its batch may wait. It then has the headers that this call has got from middleware.
type pulse = atomic.Pointer[http.Header]

// needsPulse reports whether a call may wait, and its client has asked for a pulse.
func (rt *Routes) needsPulse(r *http.Request) bool {
	kind, method, _ := wire.OwnKind(r.URL.Path)
	return rt.cfg.Control.MayWait(kind, method) && asksForPulse(r)
}

func asksForPulse(r *http.Request) bool { return hasParameter(r, "pulse=1") }

// serveWithPulse passes a call to next, and sees to its pulse.
func (rt *Routes) serveWithPulse(w http.ResponseWriter, r *http.Request, next http.HandlerFunc) {
	if ofBatch, ok := r.Context().Value(pulseKey{}).(*pulse); ok {
		ofBatch.Store(new(w.Header().Clone()))
		next(w, r)
		return
	}
	r = r.Clone(r.Context())
	r.Header.Del("Accept-Encoding")
	out := &result{header: w.Header().Clone(), outflow: listen.OutflowOf(r.Context())}
	results := newResultStream(w, 1)
	go results.record(out, r, func() { next(out, r) })

	timer := time.NewTimer(waitPulse)
	defer timer.Stop()
	select {
	case <-results.finished:
		defer out.reset()
		maps.Copy(w.Header(), out.header)
		w.WriteHeader(cmp.Or(out.status, http.StatusOK))
		_, _ = w.Write(out.body) // fails only if the client has gone
	case <-timer.C:
		results.pulse.Store(new(http.Header))
		results.beat()
		results.send()
	}
}
