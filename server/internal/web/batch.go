package web

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"net/http"
	"runtime/debug"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/sys/stack"
	"github.com/quern-io/quern/internal/wire"
	"github.com/quern-io/quern/server/internal/admit"
	"github.com/quern-io/quern/server/internal/listen"
)

// A batch is a POST to the path of a method that holds many calls of that method. Each call becomes an ordinary
// request with the batch's path and headers, and goes to the handler that would serve it alone. So no
// middleware knows of batches, and nothing before the batcher sees a path other than that of the calls. The files
// batchdirect.go and batchsubmit.go save the work that the calls have in common.

const (
	// callBytes is the memory of a call's goroutine and of a small result. The handler counts the call's request.
	callBytes = 8 << 10
	// headerBytes is the memory of a header's value in the copy of a request, which shares the text.
	headerBytes = 96
	// gatherFor is how long a result waits for others, so that they share a write. Their callers then also send
	// their next calls together.
	gatherFor = 2 * time.Millisecond
)

// batcher is a handler that splits batches into requests for next. It passes on all other requests.
type batcher struct {
	next      http.Handler
	own       *ownCalls      // nil unless next has only the routes of the node's own listener
	memory    *listen.Memory // may be nil
	connBytes int64          // see Routes.counted
	maxBytes  int
}

// batcherKey marks the context of a request for the OpenAPI document that has passed a batcher.
type batcherKey struct{}

// Batches splits the batches for a program's own server. They count against the memory, which may be nil.
func Batches(next http.Handler, memory *listen.Memory) http.Handler {
	return &batcher{next: next, memory: memory, connBytes: listen.ConnBytes, maxBytes: maxJSONBytes}
}

// ServeHTTP implements http.Handler.
func (b *batcher) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	switch {
	case isBatch(r):
		if refused := b.admit(w, r); refused != nil {
			writeBatchError(w, r, refused)
		}
	case strings.HasSuffix(r.URL.Path, openAPIPath):
		b.next.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), batcherKey{}, true)))
	default:
		b.next.ServeHTTP(w, r)
	}
}

// writeBatchError writes an error of the batcher itself. It is short, because Connect has no batches.
func writeBatchError(w http.ResponseWriter, r *http.Request, e *failure.Error) {
	writeError(w, withShortErrors(r), e)
}

// isBatch reports whether a request is a batch for a path that ends with /Kind/Method. A page of another origin
// can send the content type only with the approval of CORS.
func isBatch(r *http.Request) bool {
	mediaType, _, _ := strings.Cut(first(r.Header, "Content-Type"), ";")
	if r.Method != http.MethodPost || !strings.EqualFold(strings.TrimSpace(mediaType), wire.BatchType) {
		return false
	}
	method := max(0, strings.LastIndex(r.URL.Path, "/"))
	kind := max(0, strings.LastIndex(r.URL.Path[:method], "/"))
	return isOwnKind(r.URL.Path[kind:])
}

// admit serves a batch while it has memory for the body, or returns the reason why none of its calls has run.
func (b *batcher) admit(w http.ResponseWriter, r *http.Request) *failure.Error {
	if r.ContentLength > int64(b.maxBytes) {
		w.Header().Set("Connection", "close") // the body stays unread
		return admit.TooLarge(b.maxBytes)
	}
	return withMemory(w, r, b.memory, listen.Call, b.connBytes, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if refused := b.serve(w, r); refused != nil {
			writeBatchError(w, r, refused)
		}
	}))
}

// serve runs the calls of a batch and sends their results, or returns the reason why none has run.
func (b *batcher) serve(w http.ResponseWriter, r *http.Request) *failure.Error {
	body := &requestBody{request: r, memory: b.memory, maxBytes: b.maxBytes}
	defer body.release()
	calls, refused := readCalls(w, body)
	if refused != nil {
		return refused
	}
	taken := int64(len(calls)) * bytesOfCall(r)
	if refused := b.memory.Take(listen.Call, taken); refused != nil {
		return refused
	}
	defer b.memory.Release(taken)

	results := newResultStream(w, len(calls))
	if asksForPulse(r) {
		r = r.WithContext(context.WithValue(r.Context(), pulseKey{}, &results.pulse))
	}
	b.start(r, calls, results)
	results.send()
	return nil
}

// start runs each call on a goroutine of its own.
func (b *batcher) start(r *http.Request, calls []call, results *resultStream) {
	admitted := &collector{started: make(chan struct{}), expected: len(calls)}
	batch := r.WithContext(context.WithValue(r.Context(), collectorKey{}, admitted))
	serve, outflow := b.serverOf(batch), listen.OutflowOf(r.Context())
	all := make([]result, len(calls))
	var started atomic.Int32 // makes the calls start in their order, whichever goroutine runs first
	runNext := func() {
		index := int(started.Add(1)) - 1
		if index == len(calls)-1 {
			close(admitted.started)
		}
		c, out := &calls[index], &all[index]
		out.index, out.outflow = index, outflow
		results.record(out, batch, func() {
			if wrong := c.check(); wrong != nil {
				writeBatchError(out, c.request(batch), wrong)
			} else {
				serve(out, c)
			}
		})
	}
	for range calls {
		go runNext()
	}
}

// serverOf returns the function that serves the calls of a batch.
func (b *batcher) serverOf(batch *http.Request) func(*result, *call) {
	if b.own != nil {
		if direct := b.own.direct(batch); direct != nil {
			return direct
		}
	}
	return func(out *result, c *call) {
		stack.Reserve[[8 << 10]byte]() // for middleware and rules
		b.next.ServeHTTP(out, c.request(batch))
	}
}

// bytesOfCall returns the memory that each call of a batch takes. The call has two copies of the query.
func bytesOfCall(batch *http.Request) int64 {
	size := callBytes + 2*len(batch.URL.RawQuery) + len(batch.URL.Path)
	for _, values := range batch.Header {
		size += headerBytes * len(values)
	}
	return int64(size)
}

var errNoResponse = failure.New(failure.OutcomeUnknown, "the server's handler has ended without a response to this call")

// resultStream is the response to a batch. Other goroutines than the request's may use only record and the pulse.
type resultStream struct {
	w     http.ResponseWriter
	begun bool
	pulse pulse

	finished    chan *result  // has room for all results
	running     atomic.Int32  // the number of calls without a result
	allFinished chan struct{} // is closed after the last result has been sent to finished
}

func newResultStream(w http.ResponseWriter, calls int) *resultStream {
	s := &resultStream{w: w, finished: make(chan *result, calls), allFinished: make(chan struct{})}
	s.running.Store(int32(calls))
	return s
}

// record calls serve, which writes to res, and passes the result on even if serve does not return.
func (s *resultStream) record(res *result, r *http.Request, serve func()) {
	lost := errNoResponse // nil once the call has a response
	defer func() {
		if p := recover(); p != nil && p != http.ErrAbortHandler { //nolint:errorlint // net/http compares in the same way
			slog.ErrorContext(r.Context(), "the handler of a call in a batch has panicked", //nolint:sloglint // a batcher has no node
				slog.String("path", r.URL.Path), slog.Any("panic", p), slog.String("stack", string(debug.Stack())))
		}
		if lost != nil {
			res.reset()
			writeBatchError(res, r, lost)
		}
		s.finished <- res
		if s.running.Add(-1) == 0 {
			close(s.allFinished)
		}
	}()
	serve()
	lost = nil
	if res.dropped != nil {
		lost = failure.New(failure.OutcomeUnknown, "the reply was dropped: %s", res.dropped.Message)
	}
}

// send writes the results as they finish. It waits for all of them, even if the client has gone.
func (s *resultStream) send() {
	ticker := time.NewTicker(waitPulse)
	defer ticker.Stop()
	for n := cap(s.finished); n > 0; {
		select {
		case <-ticker.C:
			s.beat()
		case first := <-s.finished:
			together := s.gather(first)
			s.begin(together...)
			var line bytes.Buffer
			for _, one := range together {
				one.writeLine(&line)
				_, _ = line.WriteTo(s.w) // fails only if the client has gone
				one.reset()
			}
			n -= len(together)
			if n > 0 {
				flush(s.w)
			}
		}
	}
}

// beat sends a pulse if the calls need one.
func (s *resultStream) beat() {
	if header := s.pulse.Load(); header != nil {
		s.begin(&result{header: *header})
		_, _ = s.w.Write([]byte("\n")) // fails only if the client has gone
		if err := http.NewResponseController(s.w).Flush(); errors.Is(err, http.ErrNotSupported) {
			_, _ = s.w.Write(longPulse)
		}
	}
}

func (s *resultStream) begin(first ...*result) {
	if !s.begun {
		s.begun = true
		setBatchHeaders(s.w.Header(), first)
	}
}

// flush sends what has been written. If a middleware hides Flush, the client gets the response at the end.
func flush(w http.ResponseWriter) { _ = http.NewResponseController(w).Flush() }

// gather collects the results that finish within gatherFor after the first one.
func (s *resultStream) gather(first *result) []*result {
	timer := time.NewTimer(gatherFor)
	defer timer.Stop()
	select {
	case <-s.allFinished:
	case <-timer.C:
	}
	others := len(s.finished)
	together := append(make([]*result, 0, 1+others), first)
	for range others {
		together = append(together, <-s.finished)
	}
	return together
}

// setBatchHeaders sets the headers of a batch's response. They include the headers of the first results on
// which a browser acts by itself. Cookies must never go into the body, where scripts could read them.
func setBatchHeaders(h http.Header, first []*result) {
	for _, one := range first {
		for name, values := range one.header {
			if name != "Set-Cookie" && name != "Vary" && !strings.HasPrefix(name, "Access-Control-") {
				continue
			}
			for _, value := range values {
				if !slices.Contains(h[name], value) {
					h[name] = append(h[name], value)
				}
			}
		}
	}
	h.Set("Content-Type", wire.ResultsType)
	h.Set("X-Content-Type-Options", "nosniff")
	forbidBuffering(h)
}
