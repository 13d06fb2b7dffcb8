package replicated

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net"
	"slices"
	"sync"
	"time"

	"go.etcd.io/raft/v3/raftpb"
)

const (
	// connectTimeout limits the time to open a connection, including the greetings.
	connectTimeout = 2 * time.Second
	// stuckTimeout is how long a connection may make no progress before it is closed.
	stuckTimeout = 10 * time.Second
	// reconnectPause is the delay between connection attempts.
	reconnectPause = 100 * time.Millisecond
	// queueSize limits the messages that wait for one connection; further messages are dropped.
	// Raft has at most maxInflightMessages appends in flight.
	queueSize = 4 * maxInflightMessages
)

// A transport sends a replica's messages to the other replicas, and delivers incoming messages to
// its group. The transport also reports lost connections to raft.
type transport struct {
	id    identity
	disk  disk
	dial  func(ctx context.Context, member uint64) (net.Conn, error)
	log   *slog.Logger
	group *group
	// now returns the time of day.
	now func() time.Time

	mu     sync.Mutex
	queues map[connKey]chan *raftpb.Message
	conns  map[net.Conn]struct{}
	ended  bool
	// filling marks the replicas to which a snapshot is being sent.
	filling map[uint64]bool
	// failedFills describes the last transfer to each replica, if it has failed.
	failedFills map[uint64]failedFill
	// reception is the latest snapshot that was sent to this replica, or nil.
	reception *reception
	running   sync.WaitGroup
}

// connKey identifies the connection that carries one class of messages to a replica.
type connKey struct {
	member  uint64
	carries byte
}

func newTransport(id identity, d disk, o *Options) *transport {
	return &transport{
		id: id, disk: d, dial: o.Dial, log: o.Logger, now: o.TimeOfDay,
		queues: map[connKey]chan *raftpb.Message{}, conns: map[net.Conn]struct{}{},
		filling: map[uint64]bool{}, failedFills: map[uint64]failedFill{},
	}
}

// send queues a message. The group's goroutine calls this method.
func (t *transport) send(m *raftpb.Message) {
	if t.dial == nil {
		return
	}
	if m.GetType() == raftpb.MsgSnap {
		t.fill(m)
		return
	}
	key := connKey{m.GetTo(), carriesUrgent}
	if m.GetType() == raftpb.MsgApp || m.GetType() == raftpb.MsgProp {
		key.carries = carriesLog
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.ended {
		return
	}
	queue := t.queues[key]
	if queue == nil {
		queue = make(chan *raftpb.Message, queueSize)
		t.queues[key] = queue
		t.running.Go(func() { t.carry(key, queue) })
	}
	select {
	case queue <- m:
	default:
		t.log.Debug("send queue full, message dropped", slog.Uint64("member", m.GetTo()))
	}
}

// carry sends the messages in a queue, and connects whenever there is something to send.
func (t *transport) carry(key connKey, queue chan *raftpb.Message) {
	reached := true
	for {
		select {
		case <-t.group.quit:
			return
		case m := <-queue:
			process, err := t.carryAll(key, queue, m)
			if t.stopped() {
				return
			}
			was := reached
			if reached = !errors.Is(err, errUnreached); (was || reached) && key.carries == carriesUrgent {
				t.log.Info("connection to replica lost", slog.Uint64("member", key.member), slog.Any("err", err))
			}
			ended := key.carries == carriesUrgent && process != 0 && t.process(key) != process
			t.group.do(func(c *core) {
				c.lost(key.member)
				if ended {
					c.gone(key.member)
				}
			})
			t.pause(queue)
		}
	}
}

// process returns the random id of the process that runs a replica, or 0 if no process accepts
// connections.
func (t *transport) process(key connKey) uint64 {
	f, err := t.open(context.Background(), key)
	if err != nil {
		return 0
	}
	t.close(f.conn)
	return f.process
}

// errUnreached means that a connection could not be opened.
var errUnreached = errors.New("replicated: cannot reach the replica")

// carryAll connects and sends m and the following messages until the connection fails. The result
// is the id of the peer's process.
func (t *transport) carryAll(key connKey, queue chan *raftpb.Message, m *raftpb.Message) (process uint64, err error) {
	f, err := t.open(context.Background(), key)
	if err != nil {
		return 0, fmt.Errorf("%w: %w", errUnreached, err)
	}
	defer t.close(f.conn)
	if key.carries == carriesUrgent {
		f.padAt = time.Now()
	}
	// The peer sends nothing, so this read returns only when the connection has ended.
	ended := make(chan struct{})
	t.running.Go(func() {
		defer close(ended)
		_, _ = f.r.ReadByte()
	})
	for {
		if err := f.writeMessage(m); err != nil {
			return f.process, err
		}
		if len(queue) == 0 {
			if err := f.w.Flush(); err != nil {
				return f.process, err
			}
		}
		select {
		case m = <-queue:
		case <-ended:
			return f.process, io.EOF
		case <-t.group.quit:
			return f.process, nil
		}
	}
}

// pause waits before reconnecting. The method drops the messages that arrive meanwhile, which
// would be stale anyway.
func (t *transport) pause(queue chan *raftpb.Message) {
	timer := time.NewTimer(reconnectPause)
	defer timer.Stop()
	for {
		select {
		case <-queue:
		case <-timer.C:
			return
		case <-t.group.quit:
			return
		}
	}
}

func (t *transport) stopped() bool { return isClosed(t.group.quit) }

// open connects to a replica and verifies the replica's identity.
func (t *transport) open(ctx context.Context, key connKey) (*frames, error) {
	if t.dial == nil {
		return nil, errUnreached
	}
	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	conn, err := t.dial(ctx, key.member)
	if err != nil {
		return nil, err
	}
	if !t.keep(conn) {
		return nil, ErrClosed
	}
	f := newFrames(conn, stuckTimeout)
	if err := t.greet(f, key); err != nil {
		t.close(conn)
		return nil, err
	}
	return f, nil
}

func (t *transport) greet(f *frames, key connKey) error {
	if err := f.conn.SetDeadline(time.Now().Add(connectTimeout)); err != nil {
		return err
	}
	began := time.Now()
	own := greeting{key.carries, t.id.cluster, t.id.member, key.member, t.group.origin, t.now()}
	if err := own.write(f.conn); err != nil {
		return err
	}
	theirs, err := readGreeting(f.r)
	if err != nil {
		return err
	}
	f.ahead = theirs.time.Sub(own.time.Add(time.Since(began) / 2))
	if err := theirs.check(t.id.cluster, key.member); err != nil {
		return err
	}
	f.process = theirs.process
	return f.conn.SetDeadline(time.Time{})
}

// keep registers a connection until close is called for that connection. If the transport has
// ended, keep closes the connection and returns false.
func (t *transport) keep(conn net.Conn) bool {
	t.mu.Lock()
	ended := t.ended
	t.conns[conn] = struct{}{}
	t.mu.Unlock()
	if ended {
		t.close(conn)
	}
	return !ended
}

// close closes a connection without holding t.mu, because raft's goroutine needs that mutex to
// send messages. Closing a TLS connection takes seconds if the peer reads nothing.
func (t *transport) close(conn net.Conn) {
	t.mu.Lock()
	delete(t.conns, conn)
	t.mu.Unlock()
	_ = conn.Close()
}

// end closes all connections and waits for their goroutines. The group must already have stopped.
func (t *transport) end() {
	t.mu.Lock()
	t.ended = true
	conns := slices.Collect(maps.Keys(t.conns))
	t.mu.Unlock()
	for _, conn := range conns {
		t.close(conn)
	}
	t.running.Wait()
}

// serve reads from a connection that another replica has opened, until the connection ends.
func (t *transport) serve(conn net.Conn) error {
	if !t.keep(conn) {
		return ErrClosed
	}
	defer t.close(conn)
	f := newFrames(conn, stuckTimeout)
	if err := conn.SetDeadline(time.Now().Add(connectTimeout)); err != nil {
		return err
	}
	theirs, err := readGreeting(f.r)
	if err != nil {
		return err
	}
	own := greeting{theirs.carries, t.id.cluster, theirs.from, t.id.member, t.group.origin, t.now()}
	if err := own.write(conn); err != nil {
		return err
	}
	if err := theirs.check(t.id.cluster, t.id.member); err != nil {
		return err
	}
	if err := conn.SetDeadline(time.Time{}); err != nil {
		return err
	}
	switch theirs.carries {
	case carriesImage:
		return t.takeImage(f, theirs.from)
	case carriesBarrier:
		return t.serveBarrier(f)
	case carriesCheck:
		return t.serveCheck(f)
	}
	for {
		m, err := f.readMessage()
		if err != nil {
			return err
		}
		if m.GetFrom() != theirs.from {
			return fmt.Errorf("%w: message from %x on a connection opened by %x", ErrPeer, m.GetFrom(), theirs.from)
		}
		if !hand(t.group, t.group.messages, m) {
			return ErrClosed
		}
	}
}
