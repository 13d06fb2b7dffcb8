package handles

import (
	"sync"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
)

// message is a pointer to a generated protobuf message of type T.
type message[T any] interface {
	*T
	proto.Message
}

// call bundles an operation with its request and reply, so that a call needs only one pooled
// object.
type call[Q, R any] struct {
	op      Operation
	request Q
	reply   R
	// The request's optional fields point to these copies, because the caller's variables may
	// change while the shard is still reading the request.
	delta, low, high int64
	lock             *durations // nil until a lock request needs it
}

// durations holds the Duration fields of lock requests and replies, so that they are reused
// between calls.
type durations struct{ ttl, wait, granted durationpb.Duration }

func (c *call[Q, R]) durations() *durations {
	if c.lock == nil {
		c.lock = new(durations)
	}
	return c.lock
}

// put sets d to v and returns d.
func put(d *durationpb.Duration, v time.Duration) *durationpb.Duration {
	d.Seconds, d.Nanos = int64(v/time.Second), int32(v%time.Second)
	return d
}

// pool recycles the calls of one method. Each method has its own package-level pool.
type pool[Q, R any, PQ message[Q], PR message[R]] struct {
	method *Method
	calls  sync.Pool
}

// get returns a call for the given key, with an empty request and reply.
func (p *pool[Q, R, PQ, PR]) get(key, once string) *call[Q, R] {
	c, ok := p.calls.Get().(*call[Q, R])
	if !ok {
		c = new(call[Q, R])
		c.op.Method = p.method
		c.op.Request = PQ(&c.request)
		c.op.Reply = PR(&c.reply)
	}
	c.op.Key, c.op.IdempotencyKey = key, once
	c.op.Origin, c.op.Err = Origin{}, nil
	// The messages' Reset methods would also make two atomic writes, which only reflection needs.
	c.request, c.reply = *new(Q), *new(R)
	return c
}

// put recycles a call that succeeded. A failed call must not be recycled, because the shard may
// still be using the call's request and reply.
func (p *pool[Q, R, PQ, PR]) put(c *call[Q, R]) { p.calls.Put(c) }
