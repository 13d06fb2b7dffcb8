package server

import (
	"context"
	"net/http"
	"reflect"
	"sync"

	"github.com/quern-io/quern/internal/wire"
	"github.com/quern-io/quern/server/internal/listen"
)

// HTTP returns the server for the HTTP listener, for tests that provide their own network.
func (s *Server) HTTP() *http.Server { return s.newHTTP("localhost", nil) }

// Open returns two functions. The first serves a stream, and the second reports the in-flight
// counts of the stream and of the node's limiter. The second may be called only after synctest.Wait.
func (s *Server) Open(f wire.Stream) (serve func() error, counts func() (pending, unsent, bytes, calls int)) {
	serve = func() error { return s.ServeStream(f) }
	return serve, func() (pending, unsent, bytes, calls int) {
		open := (*sync.Map)(reflect.ValueOf(s.streams).Elem().FieldByName("open").Addr().UnsafePointer())
		for o := range open.Range {
			count := func(name string) int { return int(reflect.ValueOf(o).Elem().FieldByName(name).Int()) }
			return count("pending"), count("unsent"), count("bytes"), int(s.control.Calls.InFlight())
		}
		panic("the stream has ended")
	}
}

// ConnInfoOf exposes listen.InfoOf to tests.
func ConnInfoOf(ctx context.Context) (transport string, secured bool, names []string) {
	i := listen.InfoOf(ctx)
	return i.Transport, i.TLS, i.Names
}
