package listen

import (
	"container/list"
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/failure"
)

// A reply counts against the memory until its client has taken it. Its size is known only after its call has run, so
// there are two ways to stay within the limit:
//
//   - The large reply to a read is replaced by OVERLOADED; see [Outflow.Reserve].
//   - Any other reply must never turn into "not done". It is always accepted, and the clients that have read nothing for
//     the longest time are disconnected, which leaves the outcome of their calls unknown; see [Outflow.Add].
//
// Replies never take the whole limit, so slow readers cannot lock out the calls with small replies.

const (
	// SmallReply is the size up to which a reply is not counted.
	SmallReply = 2 << 10
	// LargeReply is the size above which the reply to a read may be refused.
	LargeReply = 16 << 10
)

// These are shares of the limit, in eighths.
const (
	// oneReply is the most that a reply counts, so that a reply of any size can be sent.
	oneReply = 2
	// readReplies is the share of all replies beyond which those to reads are refused.
	readReplies = 5
	// allReplies is the share beyond which clients are disconnected at once.
	allReplies = 6
)

// stalledAfter is how long a client may read nothing before it must make room for others. A node that has room waits
// for Config.WriteTimeout.
const stalledAfter = 5 * time.Second

// outflows holds the replies of a Memory.
type outflows struct {
	mu sync.Mutex // guards the fields below, and those of each Outflow
	// bytes is the size of the replies, without those of the clients that are being disconnected.
	bytes int64
	// waiting has each *Outflow that has replies and may be disconnected, in the order of their last progress.
	waiting list.List
}

// Client is the connection or the request to which an Outflow belongs.
type Client interface {
	// Disconnect makes the writes to the client fail. It runs on a goroutine of its own, possibly after Outflow.Close.
	Disconnect()
}

// Outflow counts the replies that a client has yet to take. A nil Outflow counts nothing. The methods do not
// block, and may be called concurrently.
type Outflow struct {
	memory *Memory
	client Client
	bytes  atomic.Int64 // changes only under the mutex
	closed atomic.Bool
	spared atomic.Bool

	place        *list.Element // in outflows.waiting, or nil
	moved        time.Time     // of the last progress; valid while place is set
	disconnected bool
}

// NewOutflow returns the Outflow of a client, or nil if m is nil. The caller must close it.
func (m *Memory) NewOutflow(c Client) *Outflow {
	if m == nil {
		return nil
	}
	return &Outflow{memory: m, client: c}
}

type outflowKey struct{}

// WithOutflow returns the context of a request that has its own Outflow.
func WithOutflow(ctx context.Context, f *Outflow) context.Context {
	return context.WithValue(ctx, outflowKey{}, f)
}

// OutflowOf returns the Outflow of a request, or else of its connection. The result may be nil.
func OutflowOf(ctx context.Context) *Outflow {
	if f, ok := ctx.Value(outflowKey{}).(*Outflow); ok {
		return f
	}
	return InfoOf(ctx).outflow
}

// Reserve counts the reply to a read, or returns the error that the client must get instead. The caller must
// pass the first result to Release.
func (f *Outflow) Reserve(bytes int) (held int64, _ *failure.Error) {
	if f == nil {
		return 0, nil
	}
	m := f.memory
	held = min(int64(bytes), m.eighths(oneReply))
	m.out.mu.Lock()
	defer m.out.mu.Unlock()
	missing := max(m.out.bytes+held-m.eighths(readReplies), m.Used()+held-m.limitOf(Upload))
	if m.out.disconnect(missing, stalledAfter) < missing {
		return 0, m.full
	}
	return f.grow(held), nil
}

// Add is like Reserve for a reply that cannot be refused. It may disconnect this client too.
func (f *Outflow) Add(bytes int) (held int64) {
	if f == nil || bytes <= 0 {
		return 0
	}
	m := f.memory
	m.out.mu.Lock()
	defer m.out.mu.Unlock()
	held = f.grow(min(int64(bytes), m.eighths(oneReply)))
	m.out.disconnect(m.out.bytes-m.eighths(allReplies), 0)
	return held
}

// CheckAdd returns an error if further bytes would be too many even if there were no other client.
func (f *Outflow) CheckAdd(bytes int) *failure.Error {
	if f != nil && f.bytes.Load()+int64(bytes) > f.memory.eighths(allReplies) {
		return f.memory.full
	}
	return nil
}

// Bytes returns the size of the replies that are counted.
func (f *Outflow) Bytes() int {
	if f == nil {
		return 0
	}
	return int(f.bytes.Load())
}

// Release frees the memory of a reply that the client has taken, or will never get.
func (f *Outflow) Release(held int64) {
	if held == 0 {
		return
	}
	f.memory.out.mu.Lock()
	defer f.memory.out.mu.Unlock()
	f.shrink(min(held, f.bytes.Load())) // Close may have freed it
}

// Progress records that the client has taken a part of its replies.
func (f *Outflow) Progress() {
	if f.Bytes() == 0 {
		return
	}
	out := &f.memory.out
	out.mu.Lock()
	defer out.mu.Unlock()
	if f.place != nil {
		f.moved = time.Now()
		out.waiting.MoveToBack(f.place)
	}
}

// Spare keeps the client from being disconnected. It is for other nodes, which read at once, and speak for many clients.
func (f *Outflow) Spare() {
	if f != nil {
		f.spared.Store(true)
	}
}

// Close frees the memory of all replies. Later ones are not counted.
func (f *Outflow) Close() {
	if f != nil {
		f.closed.Store(true)
		f.Release(f.bytes.Load())
	}
}

// grow counts bytes, and returns them unless f is closed. The mutex must be held.
func (f *Outflow) grow(bytes int64) int64 {
	m := f.memory
	f.bytes.Add(bytes)
	m.taken.Add(bytes)
	if !f.disconnected {
		m.out.bytes += bytes
	}
	switch {
	case f.closed.Load(): // is read after the addition, so that either Close or this case sees the bytes
		f.shrink(f.bytes.Load())
		return 0
	case f.place == nil && !f.disconnected && !f.spared.Load():
		f.place, f.moved = m.out.waiting.PushBack(f), time.Now()
	}
	return bytes
}

// shrink undoes grow. The mutex must be held.
func (f *Outflow) shrink(bytes int64) {
	m := f.memory
	m.taken.Add(-bytes)
	if !f.disconnected {
		m.out.bytes -= bytes
	}
	if left := f.bytes.Add(-bytes); left == 0 && f.place != nil {
		m.out.waiting.Remove(f.place)
		f.place = nil
	}
}

// disconnect ends clients that have read nothing for at least the given time, until their replies add up to the
// missing bytes. It returns that sum. The replies count in Memory.Used until they are released. o.mu must be held.
func (o *outflows) disconnect(missing int64, stalled time.Duration) (freed int64) {
	for freed < missing && o.waiting.Len() > 0 {
		f, _ := o.waiting.Front().Value.(*Outflow)
		if time.Since(f.moved) < stalled {
			break
		}
		o.waiting.Remove(f.place)
		f.place, f.disconnected = nil, true
		freed += f.bytes.Load()
		go f.client.Disconnect()
	}
	o.bytes -= freed
	return freed
}

// makeRoom disconnects stalled clients for the retry of a request that has been refused.
func (o *outflows) makeRoom(missing int64) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.disconnect(missing, stalledAfter)
}
