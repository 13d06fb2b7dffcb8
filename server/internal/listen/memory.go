package listen

import (
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/failure"
)

// These are estimates of the memory that the transports use, in bytes. An event stream over HTTP/1.1
// has one of each.
const (
	ConnBytes    = 26 << 10
	RequestBytes = 12 << 10 // without the body
	WatchBytes   = 16 << 10
)

// smallBody is the size up to which a body counts as a [Call] instead of an [Upload].
const smallBody = 64 << 10

// Use is a purpose of memory. A higher value may fill more of the limit, so that idle streams leave room
// for uploads, stalled uploads for small calls, and all of those for operators.
type Use int32

// These are the uses. Except for the last, each value is a number of eighths of the limit.
const (
	Watch    Use = 6
	Upload   Use = 7
	Call     Use = 8
	Operator Use = 10
	// Always is never refused. It is for the requests of other nodes, which have limited their own clients.
	Always Use = 11
)

// ForBody returns the use of a request that has a body of the given size.
func (u Use) ForBody(size int64) Use {
	if u == Call && size > smallBody {
		return Upload
	}
	return u
}

// Memory limits the memory of a node's connections, requests, replies and watches. A nil Memory has no limit.
// The methods may be called concurrently.
type Memory struct {
	limit int64
	full  *failure.Error
	taken atomic.Int64
	conns atomic.Int64 // the number of open connections
	out   outflows
}

// NewMemory returns a Memory with a limit in bytes, which must be positive.
func NewMemory(limit int64) *Memory {
	const text = "streams, requests and unread replies have used up this node's memory for clients: limit %d MiB; try again later, or at another node"
	return &Memory{limit: limit, full: failure.New(failure.Overloaded, text, limit>>20).After(time.Second)}
}

// Used returns the bytes that count against the limit. Connections count as at most half of it: a node
// cannot tell whose a connection is before it has a request, so idle ones must not lock anybody out.
func (m *Memory) Used() int64 { return m.taken.Load() + min(m.conns.Load()*ConnBytes, m.limit/2) }

// Limit returns the limit in bytes.
func (m *Memory) Limit() int64 { return m.limit }

// Short reports whether new watches are being refused.
func (m *Memory) Short() bool { return m != nil && m.Used()+WatchBytes > m.limitOf(Watch) }

func (m *Memory) limitOf(u Use) int64 { return m.eighths(int64(u)) }

func (m *Memory) eighths(n int64) int64 { return m.limit / 8 * n }

// Take reserves memory, or returns the reason why it cannot. The caller must pass the bytes to Release later.
func (m *Memory) Take(u Use, bytes int64) *failure.Error {
	if m == nil {
		return nil
	}
	m.taken.Add(bytes)
	if u == Always || m.Used() <= m.limitOf(u) {
		return nil
	}
	m.out.makeRoom(m.Used() - m.limitOf(u))
	m.taken.Add(-bytes)
	return m.full
}

// Release frees memory that Take has reserved.
func (m *Memory) Release(bytes int64) {
	if m != nil {
		m.taken.Add(-bytes)
	}
}

func (m *Memory) countConn(delta int64) {
	if m != nil {
		m.conns.Add(delta)
	}
}

// Inflow counts the messages that have partly arrived on a connection to the gRPC listener. A nil Inflow
// counts nothing. The methods may be called concurrently.
//
// gRPC does not tell how much of a message it has buffered. Inflow therefore counts the bytes that the
// connection reads while calls expect a message, and subtracts each message that they get. It reserves memory for
// those bytes only while a handler waits, because no other call can be refused.
type Inflow struct {
	memory     *Memory
	maxMessage int64

	mu sync.Mutex
	// expecting has the Done channels of the calls whose handlers do not wait yet.
	expecting []<-chan struct{}
	receivers int   // the handlers that wait for a message
	lastRead  int   // the bytes of the latest read that may belong to the next message
	use       Use   // the highest use of the connection's calls so far
	buffered  int64 // the bytes of incomplete messages
	taken     int64 // the part of buffered that is reserved in memory
	closed    bool
	requests  map[*Request]struct{} // the receivers that wait for their call's only message
}

// Request is a gRPC call that waits for its only message. Nothing has run yet, so the call can be refused.
type Request struct {
	// End sends the call's status while the call waits. It reports whether that is possible.
	End func(*failure.Error) bool

	refused *failure.Error // guarded by Inflow.mu
}

// framingBytes is more than the HTTP/2 headers and control frames that go with a typical message, so
// that those do not add up on a busy connection.
const framingBytes = 512

// Promote gives the connection's messages the given use from now on, unless they have a higher one.
func (f *Inflow) Promote(u Use) {
	if f == nil {
		return
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.use = max(f.use, u)
}

// Expect records that a message of a gRPC call may arrive from now on. done identifies the call, and is closed at its end.
func (f *Inflow) Expect(done <-chan struct{}) {
	if f == nil {
		return
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.calls() == 0 {
		f.buffered = int64(f.lastRead) // the message may have begun in the same read
	}
	f.expecting = append(f.expecting, done)
}

// Await records that a gRPC call begins to wait for a message. r is nil for a stream of messages. If there is no room
// for the bytes that have arrived already, Await returns the reason. Otherwise Received must follow.
func (f *Inflow) Await(u Use, done <-chan struct{}, r *Request) *failure.Error {
	if f == nil {
		return nil
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.use = max(f.use, u)
	if i := slices.Index(f.expecting, done); i >= 0 {
		f.expecting = slices.Delete(f.expecting, i, i+1)
	}
	if refused := f.resize(f.buffered); refused != nil {
		return refused
	}
	f.receivers++
	if r == nil {
		return nil
	}
	if f.requests == nil {
		f.requests = make(map[*Request]struct{})
	}
	f.requests[r] = struct{}{}
	return nil
}

// Received records that a gRPC call has received a message of the given size, which is 0 if it has failed. If
// the request has been refused meanwhile, Received returns the reason, and the call must not run.
func (f *Inflow) Received(size int, r *Request) *failure.Error {
	if f == nil {
		return nil
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.receivers--
	f.lastRead = min(f.lastRead, max(0, int(f.buffered)-size))
	_ = f.adjust(-int64(size + size/framingBytes + framingBytes)) // cannot fail, because it frees memory
	if r == nil {
		return nil
	}
	delete(f.requests, r)
	return r.refused
}

// arrived counts bytes that the connection has read. If there is no room for them, all calls that wait for a
// message are ended, because it is unknown whose the bytes are. After an error, the connection must be closed.
func (f *Inflow) arrived(n int) error {
	if f == nil || n <= 0 {
		return nil
	}
	requests, refused := f.count(n)
	if refused == nil {
		return nil
	}
	ended := len(requests) > 0
	for _, r := range requests {
		ended = ended && r.End(refused)
	}
	if ended {
		return nil
	}
	return fmt.Errorf("server: receive a message: %w", refused)
}

// count takes memory for n bytes. If that fails, it refuses the requests that wait, and returns them. It returns
// none if a stream waits too, because a status would not tell the stream's client which operations have run.
func (f *Inflow) count(n int) (requests []*Request, refused *failure.Error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.lastRead = n
	f.expecting = slices.DeleteFunc(f.expecting, hasEnded)
	if f.calls() == 0 {
		return nil, nil
	}
	refused = f.adjust(int64(n))
	if refused == nil || len(f.requests) < f.receivers {
		return nil, refused
	}
	for r := range f.requests {
		r.refused = refused
		requests = append(requests, r)
	}
	_ = f.resize(0) // cannot fail, because it frees memory
	return requests, refused
}

func hasEnded(done <-chan struct{}) bool {
	select {
	case <-done:
		return true
	default:
		return false
	}
}

// calls returns the number of calls that expect a message. The caller must hold f.mu.
func (f *Inflow) calls() int { return f.receivers + len(f.expecting) }

// adjust changes the size of the incomplete gRPC messages. The caller must hold f.mu.
func (f *Inflow) adjust(change int64) *failure.Error {
	buffered := max(0, min(f.buffered+change, int64(f.calls())*f.maxMessage))
	if f.receivers > 0 {
		return f.resize(buffered)
	}
	_ = f.resize(0) // cannot fail, because it frees memory
	f.buffered = buffered
	return nil
}

// Buffered implements wire.ConnConfig.Buffered.
func (f *Inflow) Buffered(bytes int) error {
	if f == nil {
		return nil
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if refused := f.resize(int64(bytes)); refused != nil {
		return refused
	}
	return nil
}

// resize sets the size of the incomplete messages. The first RequestBytes are free, so that the small calls
// of a client that is already connected cost it neither time nor its connection. The caller must hold f.mu.
func (f *Inflow) resize(buffered int64) *failure.Error {
	needed := max(0, buffered-RequestBytes)
	if f.closed {
		needed = 0
	}
	if needed > f.taken {
		// Each call whose handler has yet to run may account for a small body.
		use := f.use.ForBody(buffered - int64(len(f.expecting))*smallBody)
		if refused := f.memory.Take(use, needed-f.taken); refused != nil {
			return refused
		}
	} else if needed < f.taken {
		f.memory.Release(f.taken - needed)
	}
	f.buffered, f.taken = buffered, needed
	return nil
}

func (f *Inflow) close() {
	if f == nil {
		return
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.closed = true
	_ = f.resize(0) // cannot fail, because it frees memory
}
