package web

import (
	"io"
	"net/http"
	"strings"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/server/internal/listen"
)

// bodyCopies is the memory that a body takes for each of its bytes, because its buffer grows by doubling.
const bodyCopies = 2

// counted refuses a request with OVERLOADED if the node has no memory for it. The argument connBytes is
// the memory of an HTTP/1.1 connection that no listener has counted.
func (rt *Routes) counted(connBytes int64, next http.Handler) http.Handler {
	memory := rt.cfg.Control.Memory
	if memory == nil {
		return next
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if refused := withMemory(w, r, memory, rt.useOf(r), connBytes, next); refused != nil {
			writeError(w, r, refused)
		}
	})
}

// withMemory serves a request while it has memory for it, or returns the reason why it gets none.
func withMemory(w http.ResponseWriter, r *http.Request, memory *listen.Memory, use listen.Use, connBytes int64, next http.Handler) *failure.Error {
	declared := max(0, r.ContentLength)
	taken := listen.RequestBytes + bodyCopies*declared
	if r.ProtoMajor == 1 {
		taken += connBytes
	}
	refused := memory.Take(use.ForBody(declared), taken)
	// A client that is refused must not leave its connection behind, and its body stays unread.
	if r.ProtoMajor == 1 && (refused != nil || (use == listen.Always && memory.Short())) {
		w.Header().Set("Connection", "close")
	}
	if refused != nil {
		return refused
	}
	defer memory.Release(taken)
	if r.ContentLength < 0 {
		body := &countedBody{ReadCloser: r.Body, memory: memory, use: use}
		defer body.release()
		r.Body = body
	}
	serveCounted(w, r, memory, next)
	return nil
}

func (rt *Routes) useOf(r *http.Request) listen.Use {
	path := r.URL.Path
	switch {
	case isProbe(r), path == "/metrics", strings.HasPrefix(path, consolePath):
		return listen.Operator
	case r.ContentLength == 0 && isOwnKind(path) && rt.wantsEvents(r):
		return listen.Always // the watch is refused instead, in a way that makes a browser try again
	default:
		return min(rt.cfg.Control.UseOf(r.Context(), path), listen.Operator) // nodes do not use HTTP
	}
}

// countedBody is a body of unknown length, which takes memory as it is read.
type countedBody struct {
	io.ReadCloser

	memory *listen.Memory
	use    listen.Use
	size   int64 // the bytes for which memory has been taken
	// refused is set if a read has failed for lack of memory.
	refused *failure.Error
}

// Read implements io.Reader.
func (b *countedBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	if n == 0 {
		return 0, err
	}
	if refused := b.memory.Take(b.use.ForBody(b.size+int64(n)), bodyCopies*int64(n)); refused != nil {
		b.refused = refused
		return 0, connectFailure(refused)
	}
	b.size += int64(n)
	return n, err
}

func (b *countedBody) release() { b.memory.Release(bodyCopies * b.size) }
