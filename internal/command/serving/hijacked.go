package serving

import (
	"context"
	"maps"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
)

// minPruneAt is the least number of hijacked connections at which the finished ones are forgotten.
const minPruneAt = 64

// connections tracks the connections of the program's HTTP server. The server forgets one that a handler has hijacked,
// such as a WebSocket, so its client would stay with a node that gets no changes. The zero value is ready for use, and
// its methods may be called concurrently.
type connections struct {
	mu sync.Mutex
	// served has the connections that the server still manages.
	served   map[net.Conn]*connection
	hijacked map[*connection]bool
	// pruneAt is the size of hijacked at which it is next pruned. Nothing reports that such a connection is closed.
	pruneAt int
	// ended is set while the port is closed.
	ended bool
}

type connection struct {
	conn   net.Conn
	cancel context.CancelCauseFunc // ends the contexts of its requests
	// handling is set while a handler runs. h2c is set if its request offers HTTP/2. If the handler accepts that, the
	// connection carries ordinary requests.
	handling, h2c atomic.Bool
}

type connectionKey struct{}

// attach makes cs track the connections of a server that has its handler.
func (cs *connections) attach(server *http.Server) {
	cs.served = make(map[net.Conn]*connection)
	cs.hijacked = make(map[*connection]bool)
	server.ConnContext = cs.add
	server.ConnState = cs.change
	next := server.Handler
	server.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		c, _ := r.Context().Value(connectionKey{}).(*connection)
		c.h2c.Store(r.Method == "PRI" || strings.EqualFold(r.Header.Get("Upgrade"), "h2c"))
		c.handling.Store(true)
		defer c.handling.Store(false)
		next.ServeHTTP(w, r)
	})
}

// add implements http.Server.ConnContext.
func (cs *connections) add(ctx context.Context, conn net.Conn) context.Context {
	c := &connection{conn: conn}
	ctx, c.cancel = context.WithCancelCause(ctx)
	cs.mu.Lock()
	defer cs.mu.Unlock()
	cs.served[conn] = c
	return context.WithValue(ctx, connectionKey{}, c)
}

// change implements http.Server.ConnState.
func (cs *connections) change(conn net.Conn, state http.ConnState) {
	if state != http.StateClosed && state != http.StateHijacked {
		return
	}
	cs.mu.Lock()
	defer cs.mu.Unlock()
	c := cs.served[conn]
	delete(cs.served, conn)
	if state == http.StateClosed || c.h2c.Load() {
		return
	}
	if len(cs.hijacked) >= cs.pruneAt {
		cs.prune()
	}
	cs.hijacked[c] = true
	if cs.ended {
		c.cancel(errPortClosed)
	}
}

// prune forgets the hijacked connections that are closed, and whose handlers have returned. The caller must hold mu.
func (cs *connections) prune() {
	maps.DeleteFunc(cs.hijacked, func(c *connection, _ bool) bool { return !c.handling.Load() && isClosed(c.conn) })
	cs.pruneAt = max(minPruneAt, 2*len(cs.hijacked))
}

func isClosed(conn net.Conn) bool {
	file, ok := conn.(syscall.Conn)
	if !ok {
		return true
	}
	raw, err := file.SyscallConn()
	return err != nil || raw.Control(func(uintptr) {}) != nil
}

// count returns the numbers of the served and of the hijacked connections that are in use.
func (cs *connections) count() (served, hijacked int) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	cs.prune()
	return len(cs.served), len(cs.hijacked)
}

// setEnded says whether the port is closed. While it is, the requests of hijacked connections have ended contexts.
func (cs *connections) setEnded(ended bool) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	cs.ended = ended
	if ended {
		for c := range cs.hijacked {
			c.cancel(errPortClosed)
		}
	}
}

// closeHijacked closes all hijacked connections, including those whose handlers ignore their contexts.
func (cs *connections) closeHijacked() {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	for c := range cs.hijacked {
		_ = c.conn.Close() // it may be closed already
	}
	cs.prune()
}
