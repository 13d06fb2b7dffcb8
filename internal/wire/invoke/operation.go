package invoke

import (
	"context"
	"sync"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/quern-io/quern/internal/wire/callinfo"
)

// Invoker has the method of handles.Invoker, which documents its contract.
type Invoker interface {
	Invoke(ctx context.Context, op *Operation) error
}

// Batcher is an [Invoker] that accepts many operations in one call.
type Batcher interface {
	Invoker
	// InvokeAll runs ops concurrently, in no particular order. It returns once every operation has
	// completed. If an operation fails, its Err field holds the error that Invoke would have
	// returned. InvokeAll does not retain ops after it returns.
	InvokeAll(ctx context.Context, ops []*Operation)
}

// All runs ops concurrently. It makes a single call if the Invoker is a [Batcher], and
// otherwise starts one goroutine per operation.
func All(ctx context.Context, to Invoker, ops []*Operation) {
	if b, ok := to.(Batcher); ok {
		b.InvokeAll(ctx, ops)
		return
	}
	var all sync.WaitGroup
	for _, op := range ops {
		all.Go(func() { op.Err = to.Invoke(ctx, op) })
	}
	all.Wait()
}

// Operation is one call to one grain, in the form that an [Invoker] receives. Programs know it as
// handles.Operation, whose comment lists the fields on which they may rely.
type Operation struct {
	// Method is the method to call. Invoke may replace it with the method that the grain's kind
	// requires, for example GrainWrite with GrainWriteSlow.
	Method *Method
	Key    string
	// IdempotencyKey makes a write safe to retry. Without an idempotency key, a retry applies the
	// write again.
	IdempotencyKey string
	// Request is the method's request message, with its key and idempotency key set.
	Request proto.Message
	// Reply is an empty reply message of the method, which Invoke fills in.
	Reply proto.Message
	// Origin identifies the node that executed the operation. Invoke fills in the fields of Origin
	// that are known, even if the operation fails.
	Origin Origin
	// Placed indicates that Origin.Shard is already set to the key's shard, so the shard need not
	// be computed again.
	Placed bool
	// Err is the operation's error, which InvokeAll sets.
	Err error
	// Session, if set, gives the operation a sequence number in a session on the key's shard. A
	// retry with the same number returns the original result.
	Session Session
	// Memo caches the shard's lookup of Session. Memo may be nil.
	Memo *Memo
	// Passage is set if the operation arrived over the network and its reply can be relayed in
	// encoded form. Otherwise Passage is nil.
	Passage *Passage
	// KeptFor identifies the message whose handler
	// is making the write. The result is retained for as long as that message is pending.
	KeptFor string
	// Info holds the operation's caller and metadata.
	// If it is nil, nodes and clients take both from the context that is passed to Invoke.
	Info *callinfo.Info
}

// Passage holds the encoded form and the forwarding state of an operation that may be forwarded to
// another node.
type Passage struct {
	// Request is the encoded request. The bytes are valid until Submit, SubmitList or SubmitWait
	// returns.
	Request []byte
	// Reply, if not nil, is the encoded reply, and takes the place of Operation.Reply. The bytes
	// are valid until Completed returns.
	Reply []byte
	// Hops is the number of nodes that have forwarded the operation.
	Hops uint32
	// Routed indicates that the operation has already been routed, so its result is final.
	Routed bool
	// MaybeApplied indicates that an earlier try got no reply and may have been applied.
	MaybeApplied bool
}

// Kind returns the name of the kind that the operation is for.
func (o *Operation) Kind() string {
	if o.Method.Many {
		return KindMany
	}
	if o.Method.Kind != KindGrain && o.Method.Kind != KindKey {
		return o.Method.Kind
	}
	if q, ok := o.Request.(interface{ GetKind() string }); ok {
		return q.GetKind()
	}
	return KindGrain
}

// MayWait reports whether the operation can block on other operations. That is the case if the
// operation's method can block. For a built-in kind, the request must also ask to wait.
func (o *Operation) MayWait() bool {
	if !o.Method.Waits || o.Method.Kind == KindGrain {
		return o.Method.Waits
	}
	q, ok := o.Request.(interface{ GetWait() *durationpb.Duration })
	return ok && q.GetWait().AsDuration() > 0
}

// IsSlow reports whether a request has the method GrainWriteSlow only because its handler is slow. waits names the
// methods that may wait for a change of their grain, and is nil if there are none.
func IsSlow(m *Method, request proto.Message, waits func(kind, method string) bool) bool {
	q, ok := request.(interface {
		GetKind() string
		GetMethod() string
	})
	return m == GrainWriteSlow && ok && (waits == nil || !waits(q.GetKind(), q.GetMethod()))
}

// Session is an operation's position in a client's session on a shard. The design follows RIFL (Lee et
// al., "Implementing Linearizability at Large Scale and Low Latency", SOSP 2015).
type Session struct {
	// ID is the 16-byte id that the shard assigned, or empty if there is no session.
	ID string
	// Number is the operation's sequence number, starting at 1.
	Number uint64
	// Settled is the number up to which the client no longer needs any result.
	Settled uint64
	// Waits indicates that the operation can block on other operations. Blocking operations are
	// numbered in a separate sequence.
	Waits bool
	// SettledOther is like Settled, for the session's other sequence. A session has one sequence
	// for blocking operations and another for all other operations.
	SettledOther uint64
	// SettledAhead has the settled numbers above Settled and SettledOther. It may be nil.
	SettledAhead *callinfo.SettledAhead
}

// Memo caches a shard's lookup of a session, so that later operations that carry the same Memo can skip
// the lookup. The zero value is ready to use. A Memo belongs to the shard while an operation that
// carries the Memo is in progress, and must be used for only one session.
type Memo struct {
	// Found is private to the shard.
	Found any
}

// Origin identifies the node that executed an operation. Programs know it as handles.Origin.
type Origin struct {
	// Node is the name of the shard's owner, or empty if the owner is unknown.
	Node string
	// Shard is the key's shard.
	Shard uint32
	// Epoch is the shard's epoch when the operation was executed.
	Epoch uint64
}
