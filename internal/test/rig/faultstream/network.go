package faultstream

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/internal/wire"
)

var (
	errRefused = errors.New("faultstream: the stream was refused")
	errClosed  = errors.New("faultstream: the network is closed")
)

// The log that Schedule returns has at most this many lines.
const notes = 4000

// Network connects clients to one server. The methods of a Network may be called concurrently.
type Network struct {
	seed    uint64
	faults  Faults
	calm    atomic.Bool
	start   time.Time
	running sync.WaitGroup
	closed  chan struct{}

	mu       sync.Mutex // guards the fields below
	ended    bool
	silent   bool // see Silence
	serve    func(wire.Stream) error
	streams  uint64
	open     map[*conn]struct{}
	history  []string
	sessions []Session
}

// Session identifies a session that the server has opened for a client.
type Session struct {
	Shard uint32
	ID    string
}

// New returns a network without a server. Call Close to stop the network's goroutines.
func New(seed uint64, f Faults) *Network {
	return &Network{seed: seed, faults: f, start: time.Now(), closed: make(chan struct{}), open: make(map[*conn]struct{})}
}

// Serve attaches a server. For each stream, the given function is called in a new goroutine with
// the server's end of the stream. If the function is nil, the server is detached: all streams are
// cut, and the frames in flight are lost.
func (n *Network) Serve(serve func(wire.Stream) error) {
	n.mu.Lock()
	n.serve, n.silent = serve, false
	var cut []*conn
	if serve == nil {
		for c := range n.open {
			cut = append(cut, c)
		}
	}
	n.mu.Unlock()
	n.note("server attached or detached; streams cut: %d", len(cut))
	for _, c := range cut {
		c.cut()
	}
}

// Silence drops all frames that the server sends until the next call to Serve. The server gets no
// error.
func (n *Network) Silence() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.silent = true
	for c := range n.open {
		c.down.silence()
	}
}

// Calm stops the injection of new faults.
func (n *Network) Calm() {
	n.calm.Store(true)
	n.note("calm")
}

// Disturb undoes Calm. Streams that were opened in the meantime have no faults, so it cuts them.
func (n *Network) Disturb() {
	n.calm.Store(false)
	n.mu.Lock()
	serve := n.serve
	n.mu.Unlock()
	n.Serve(nil)
	n.Serve(serve)
}

// Close cuts all streams and waits for the network's goroutines. The server's handlers must return
// when their streams are cut.
func (n *Network) Close() {
	n.Serve(nil)
	n.mu.Lock()
	n.ended = true
	n.mu.Unlock()
	close(n.closed)
	n.running.Wait()
}

// spawn runs f in a goroutine that Close waits for. The result is false if the network is closed.
func (n *Network) spawn(f func()) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	if !n.ended {
		n.running.Go(f)
	}
	return !n.ended
}

// Open opens a stream to the server and returns the client's end.
func (n *Network) Open(ctx context.Context) (wire.Stream, error) {
	c, err := n.newStream(ctx)
	if err != nil {
		return nil, err
	}
	if err := n.pause(ctx, c.plan.open); err != nil {
		return nil, err
	}
	if c.plan.refused || !n.begin(c) {
		return nil, errRefused
	}
	context.AfterFunc(c.near, clientEnd{c}.end)
	return clientEnd{c}, nil
}

// end closes the stream when the client's context ends, as a real transport does.
func (c clientEnd) end() {
	if c.plan.tail > 0 {
		c.cutLate(c.plan.tail)
	} else {
		c.cut()
	}
}

// pause waits for the duration d. The wait fails if ctx ends or the network is closed first.
func (n *Network) pause(ctx context.Context, d time.Duration) error {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	case <-n.closed:
		return errClosed
	}
}

// newStream creates a stream and plans its faults.
func (n *Network) newStream(ctx context.Context) (*conn, error) {
	n.mu.Lock()
	n.streams++
	number, served := n.streams, n.serve != nil
	n.mu.Unlock()
	if !served {
		return nil, errRefused
	}
	r := rand.New(rand.NewPCG(n.seed, number))
	p := calmPlan()
	if !n.calm.Load() {
		p = n.faults.newPlan(r)
	}
	c := newConn(n, ctx, fmt.Sprintf("stream %d", number), p, r)
	n.note("%s: %s", c.name, p)
	return c, nil
}

// begin hands a stream to the server. The result is false if no server is attached.
func (n *Network) begin(c *conn) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	serve := n.serve
	if serve == nil || n.ended {
		return false
	}
	if c.plan.ungreeted || n.silent {
		c.down.mute = true
	}
	n.open[c] = struct{}{}
	n.running.Go(func() {
		c.serve(serve)
		n.mu.Lock()
		delete(n.open, c)
		n.mu.Unlock()
	})
	return true
}

// opened records sessions that the server has opened.
func (n *Network) opened(s []Session) {
	if len(s) == 0 {
		return
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.sessions = append(n.sessions, s...)
}

// Sessions returns the sessions that the server has opened so far.
func (n *Network) Sessions() []Session {
	n.mu.Lock()
	defer n.mu.Unlock()
	return append([]Session(nil), n.sessions...)
}

func (n *Network) note(format string, args ...any) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if len(n.history) < notes {
		n.history = append(n.history, fmt.Sprintf("%12v  ", time.Since(n.start))+fmt.Sprintf(format, args...))
	}
}

// Schedule returns a timestamped log of the network's events so far.
func (n *Network) Schedule() string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return fmt.Sprintf("seed %d\n", n.seed) + strings.Join(n.history, "\n")
}
