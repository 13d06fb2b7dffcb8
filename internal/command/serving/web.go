package serving

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"time"

	"github.com/quern-io/quern"
)

// The timeouts of the program's HTTP server. It has none for a whole response, which would end event streams.
const (
	webHeaderTimeout = 10 * time.Second
	webReadTimeout   = time.Minute
	webIdleTimeout   = 2 * time.Minute
)

// web serves the program's own routes. Its zero value serves nothing.
type web struct {
	addr   string
	server *http.Server
}

// webError is the error with which the server has ended by itself.
type webError struct{ error }

// startProgram runs the program's start-up code, and serves the handler that it returns. If the server fails
// later, fail is called.
func (k *Command) startProgram(ctx context.Context, log *slog.Logger, n node, fail func(error)) (web, error) {
	own, ok := n.(*quern.Node)
	if k.Start == nil || !ok {
		return web{}, nil
	}
	handler, err := k.Start(ctx, own)
	if err != nil || handler == nil {
		return web{}, err
	}
	listener, err := new(net.ListenConfig).Listen(ctx, "tcp", k.Web)
	if err != nil {
		return web{}, fmt.Errorf("%w; choose another address with --web", err)
	}
	server := &http.Server{
		Handler: handler, ErrorLog: slog.NewLogLogger(log.Handler(), slog.LevelWarn),
		ReadHeaderTimeout: webHeaderTimeout, ReadTimeout: webReadTimeout, IdleTimeout: webIdleTimeout,
	}
	go func() { fail(server.Serve(listener)) }()
	return web{listener.Addr().String(), server}, nil
}

// stop refuses new connections at once, and gives the running requests until ctx ends.
func (w web) stop(ctx context.Context) {
	if w.server != nil && w.server.Shutdown(ctx) != nil {
		_ = w.server.Close() // the requests that it interrupts are retried
	}
}
