package sim_test

import (
	"context"
	"net"
	"sync"

	"github.com/quern-io/quern/client"
)

// A quitter is a client whose connections a workload can break. A client numbers its writes, and
// tells the node which numbers are settled, meaning that it will not retry those writes. If a call
// is abandoned, its number is settled only when the reply arrives or the connection breaks. So a
// workload must break the connection to settle a number while the call's handler is still running.
// The simulation's other clients keep their connections, because reconnecting could hide a bug
// that leaves a connection stuck.
type quitter struct {
	client *client.Client

	mu    sync.Mutex // guards conns
	conns []net.Conn
}

// connect creates the client.
func (q *quitter) connect(w *world, d dice) {
	host := w.network.Host(clientIPs[0])
	q.client = w.connect(d, client.Options{OneNode: d.oneIn(3), Dial: func(ctx context.Context, addr string) (net.Conn, error) {
		conn, err := host.Dial(ctx, addr)
		if err == nil {
			q.mu.Lock()
			defer q.mu.Unlock()
			q.conns = append(q.conns, conn)
		}
		return conn, err
	}})
}

// hangUp closes all of the client's connections. The client then reconnects.
func (q *quitter) hangUp() {
	q.mu.Lock()
	conns := q.conns
	q.conns = nil
	q.mu.Unlock()
	for _, conn := range conns {
		conn.Close()
	}
}
