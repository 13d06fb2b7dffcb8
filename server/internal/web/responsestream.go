package web

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math"
	"net/http"
	"reflect"
	"slices"
	"sync"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/wire/callinfo"
	"github.com/quern-io/quern/server/internal/admit"
	"github.com/quern-io/quern/server/internal/listen"
)

// stuckAfter is how long an interrupted write may go on before it is reported. Closing a TLS
// connection can take 5 s.
const stuckAfter = 10 * time.Second

var errUnread = failure.New(failure.DeadlineExceeded, "the client has stopped reading")

var errNoFlush = failure.New(failure.Internal,
	"the response cannot be streamed, because a middleware hides the method Flush of its http.ResponseWriter; give the middleware's writer an Unwrap method")

// responseStream is the http.ResponseWriter of a watch, whatever its protocol. It interrupts a write
// that the client does not accept in time.
//
// It uses a timer instead of a deadline for each write, because a deadline would replace the
// WriteTimeout of a program's own server.
type responseStream struct {
	http.ResponseWriter

	cfg     *Config
	body    io.Reader               // the request's body
	cancel  context.CancelCauseFunc // ends the watch
	release func()                  // forgets the response's login
	gaps    []http.ResponseWriter   // see flushGaps
	flushed bool

	mu          sync.Mutex    // guards the fields below
	timeout     time.Duration // for one chunk
	timer       *time.Timer   // runs during a write
	writing     bool
	interrupted bool
}

// streamResponse returns the context and the writer with which to serve a watch. A timeout of 0 means
// no limit. The caller must call finish before its handler returns.
func (rt *Routes) streamResponse(w http.ResponseWriter, r *http.Request, timeout time.Duration) (context.Context, *responseStream) {
	forbidBuffering(w.Header())
	if rt.cfg.Unready() { // the stream will end soon, and the next one should pass the load balancer
		w.Header().Set("Connection", "close")
	}
	ctx, release := r.Context(), func() {}
	if logins := rt.cfg.Control.Logins; logins != nil {
		ctx, release = logins.Begin(ctx, rt.cfg.Closed || hasLogin(r))
	}
	ctx, cancel := context.WithCancelCause(ctx)
	s := &responseStream{ResponseWriter: w, cfg: &rt.cfg, body: r.Body, cancel: cancel, release: release, gaps: flushGaps(w), timeout: timeout}
	s.timer = time.AfterFunc(math.MaxInt64, s.interrupt)
	return admit.OnWatch(ctx, s.begin), s
}

// forbidBuffering asks proxies to pass on each part of a response at once.
func forbidBuffering(h http.Header) {
	h.Set("Cache-Control", "no-store")
	h.Add("Cache-Control", "no-transform") // a proxy that compresses would delay the parts
	h.Set("X-Accel-Buffering", "no")       // and so would nginx
}

// hasLogin reports whether a program's middleware may have admitted a request because of who has sent it.
func hasLogin(r *http.Request) bool {
	return callinfo.From(r.Context()).UserName() != "" || r.Header.Get("Authorization") != "" || hasAmbientCredentials(r)
}

// begin is called after the request has been decoded. The context ends with the watch.
//
// begin clears the request's read deadline, because a watch outlasts that deadline. It first reads the
// rest of the body, which net/http would otherwise read at the end of the call, without any deadline.
func (s *responseStream) begin(ctx context.Context) {
	if _, err := io.Copy(io.Discard, s.body); err == nil {
		_ = http.NewResponseController(innermost(s.ResponseWriter)).SetReadDeadline(time.Time{})
	}
	context.AfterFunc(ctx, s.hurry)
}

// Write implements http.ResponseWriter.
func (s *responseStream) Write(p []byte) (written int, _ error) {
	defer s.endWrite()
	for chunk := range slices.Chunk(p, listen.WriteChunk) {
		s.beginWrite()
		n, err := s.ResponseWriter.Write(chunk)
		written += n
		if err != nil {
			return written, err
		}
	}
	return written, nil
}

// Flush implements http.Flusher. If the response cannot be flushed, Flush ends the watch, so that the
// client at least receives what has been written.
func (s *responseStream) Flush() {
	s.beginWrite()
	defer s.endWrite()
	switch err := http.NewResponseController(s.ResponseWriter).Flush(); {
	case err == nil:
		s.flushPastGaps()
		s.flushed = true
	case errors.Is(err, http.ErrNotSupported):
		s.warn(errNoFlush.Message)
		s.cancel(errNoFlush)
	default:
		s.cancel(nil) // the client has disconnected
	}
}

// flushPastGaps continues a flush from each writer at which it may have stopped. If that is impossible,
// the stream goes on, because the middleware may have another way to the server's writer.
func (s *responseStream) flushPastGaps() {
	for _, w := range s.gaps {
		if err := http.NewResponseController(w).Flush(); errors.Is(err, http.ErrNotSupported) {
			s.warn(fmt.Sprintf("the stream may stall, because %T cannot be flushed; give the writer of each middleware an Unwrap method", w))
			s.gaps = nil
			return
		}
	}
}

// flushGaps returns the writers in a chain of wrappers that have no Flush, although their wrapper has.
// Such a wrapper usually tests for http.Flusher, and silently does nothing if the test fails.
func flushGaps(w http.ResponseWriter) (gaps []http.ResponseWriter) {
	for wrapperFlushes := false; w != nil; w = unwrap(w) {
		_, flushes := w.(http.Flusher)
		if wrapperFlushes && !flushes {
			gaps = append(gaps, w)
		}
		wrapperFlushes = flushes
	}
	return gaps
}

// finish sends the rest of the response. It also limits the time for the few bytes that net/http writes
// after the handler has returned.
func (s *responseStream) finish() {
	if s.flushed {
		s.Flush()
	}
	s.cancel(nil)
	s.release()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.timer.Stop()
	if s.flushed && !s.interrupted && s.cfg.WriteTimeout > 0 {
		setDeadline(s.ResponseWriter, s.cfg.WriteTimeout)
	}
}

func (s *responseStream) beginWrite() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.writing = true
	if s.timeout > 0 {
		s.timer.Reset(s.timeout)
	}
}

func (s *responseStream) endWrite() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.writing = false
	s.timer.Stop()
}

// hurry shortens the timeout, because the watch has ended.
func (s *responseStream) hurry() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.timeout = time.Second
	if s.writing && !s.interrupted {
		s.timer.Reset(s.timeout)
	}
}

// interrupt makes the current write fail. That is impossible if a middleware hides the server's writer,
// or if a whole HTTP/2 connection is blocked, so interrupt later checks that the write has ended.
func (s *responseStream) interrupt() {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case !s.writing: // the handler may have returned, after which the writer must not be used
	case s.interrupted:
		s.warn("the client has stopped reading, but cannot be disconnected; give the writer of each middleware an Unwrap method, and set HTTP2.WriteByteTimeout in the http.Server")
	default:
		s.interrupted = true
		setDeadline(s.ResponseWriter, -time.Second)
		s.cancel(errUnread)
		s.timer.Reset(stuckAfter)
	}
}

// setDeadline sets the deadline for writing a response, if the server's writer can be reached.
func setDeadline(w http.ResponseWriter, after time.Duration) {
	_ = http.NewResponseController(innermost(w)).SetWriteDeadline(time.Now().Add(after))
}

func (s *responseStream) warn(problem string) {
	if !s.cfg.Control.Watches.Warnings.Allow() {
		return
	}
	var types []string
	for w := s.ResponseWriter; w != nil; w = unwrap(w) {
		types = append(types, fmt.Sprintf("%T", w))
	}
	s.cfg.Control.Log.Warn("cannot serve a stream over HTTP", slog.String("err", problem), slog.Any("writers", types))
}

// innermost returns the first writer in a chain of wrappers that has deadlines, or else the last one.
func innermost(w http.ResponseWriter) http.ResponseWriter {
	if _, ok := w.(interface{ SetWriteDeadline(time.Time) error }); ok {
		return w
	}
	if inner := unwrap(w); inner != nil {
		return innermost(inner)
	}
	return w
}

// unwrap returns the writer that w wraps, or nil. Many middlewares have no Unwrap method, but nearly all
// of them embed the writer. The result must not be written to, or flushed before w, because w may buffer.
func unwrap(w http.ResponseWriter) http.ResponseWriter {
	if wrapper, ok := w.(interface{ Unwrap() http.ResponseWriter }); ok {
		return wrapper.Unwrap()
	}
	v := reflect.Indirect(reflect.ValueOf(w))
	if v.Kind() != reflect.Struct {
		return nil
	}
	field, ok := v.Type().FieldByName("ResponseWriter")
	if !ok {
		return nil
	}
	v, err := v.FieldByIndexErr(field.Index)
	if err != nil || !v.CanInterface() {
		return nil
	}
	inner, _ := reflect.TypeAssert[http.ResponseWriter](v)
	return inner
}
