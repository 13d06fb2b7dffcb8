package server

import (
	"context"
	"net/http"

	"github.com/quern-io/quern/internal/wire"
)

// HTTP returns the server for the HTTP listener, for tests that provide their own network.
func (s *Server) HTTP() *http.Server { return s.newHTTP("localhost") }

// Open returns two functions. The first serves a stream, and the second reports the in-flight
// counts of the stream and of the node's limiter.
func (s *Server) Open(f wire.Stream) (serve func() error, counts func() (pending, unsent, bytes, calls int)) {
	s.handlers.Add(1)
	o := s.grains.newStream(f)
	serve = func() error {
		defer s.handlers.Done()
		return o.serve()
	}
	return serve, func() (pending, unsent, bytes, calls int) {
		o.mu.Lock()
		defer o.mu.Unlock()
		return o.pending, o.unsent, o.bytes, int(s.core.limiter.inFlight.Load())
	}
}

// ConnInfoOf exposes connInfoOf to tests.
func ConnInfoOf(ctx context.Context) (transport string, secured bool, names []string) {
	i := connInfoOf(ctx)
	return i.transport, i.tls, i.names
}
