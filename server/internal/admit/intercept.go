package admit

import (
	"context"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/observe/tracing"
	"github.com/quern-io/quern/internal/security/access"
	"github.com/quern-io/quern/internal/values/feedpage"
	"github.com/quern-io/quern/internal/wire/callinfo"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// Interceptor wraps a client's operation or watch, whose caller and metadata are in ctx. The function
// next does the work, with the caller and the metadata of the context that it is given. An
// Interceptor must not panic, must call next at most once, and must not return before next has.
type Interceptor func(ctx context.Context, to Target, next func(context.Context) error) error

// Target describes an operation or a watch to an Interceptor.
type Target struct {
	Kind, Key string
	// Method is the method as the client has named it, or empty if the client has named only a feed.
	Method string
	// Feed is set if the request reads a feed.
	Feed string
	// Query is true for a request that reads all grains of the kind. Index is the index that it uses, if any.
	Query bool
	Index string
	// ReadOnly is true if the request's form rules out any change of a state.
	ReadOnly bool
	// Guarded is true if the request has a guard, whose token even a read records.
	Guarded bool
	// Watch is true if the request waits for changes.
	Watch bool
	// Renewed is true if the request has been admitted before, and is still running.
	Renewed bool
	// Request, Encoding and Strict are the fields of a call or a watch of a user-defined kind.
	Request  []byte
	Encoding quernv1.Encoding
	Strict   bool
	// Calls holds the calls of user-defined kinds in a transaction, or the kinds that a request of an
	// administrator concerns.
	Calls []Target
}

// TargetOf returns the target of an operation.
func TargetOf(o *handles.Operation) Target {
	to := Target{Kind: o.Kind(), Key: o.Key, Method: o.Method.Name, ReadOnly: !o.Method.Write, Watch: o.Method == invoke.GrainPoll}
	if q, ok := o.Request.(interface{ GetGuard() *quernv1.Guard }); ok {
		to.Guarded = q.GetGuard() != nil
	}
	switch o.Method.Kind {
	case invoke.KindGrain:
		to.setMethod(o.Request)
	case invoke.KindKey: // no user-defined method has such a name
		to.Query = true
		to.Method = "$changes"
		// All queries of an index have one name, so that an interceptor that denies one denies them all.
		if q, ok := o.Request.(interface{ GetIndex() string }); ok {
			to.Method = "$find"
			to.Index = q.GetIndex()
		}
	}
	if q, ok := o.Request.(*quernv1.TransactionServiceCommitRequest); ok {
		for _, one := range q.GetOperations() {
			if c := one.GetCall(); c != nil {
				guarded := to.Guarded || c.GetGuard() != nil
				to.Calls = append(to.Calls, Target{Kind: c.GetKind(), Key: c.GetKey(), Method: c.GetMethod(), ReadOnly: c.GetReadOnly(), Guarded: guarded})
			}
		}
	}
	return to
}

// Keyed is a request that addresses a key.
type Keyed interface {
	proto.Message
	GetKey() string
}

// WatchTarget returns the target of a watch or a follow.
func WatchTarget(m *handles.Method, in Keyed) Target {
	to := Target{Kind: m.Kind, Key: in.GetKey(), Method: m.Name, ReadOnly: m != invoke.LockHolding.Method, Watch: true}
	switch in := in.(type) {
	case *quernv1.GrainServiceFollowRequest:
		to.Kind = in.GetKind()
		to.Method = ""
		to.Feed = in.GetFeed()
	case *quernv1.GrainServiceWatchRequest:
		to.Kind = in.GetKind()
		to.setMethod(in)
	}
	return to
}

// setMethod takes the method from a request to a user-defined kind. If that method reads a page of a
// feed, setMethod also sets the feed.
func (to *Target) setMethod(request proto.Message) {
	q, ok := request.(interface {
		GetMethod() string
		GetRequest() []byte
		GetEncoding() quernv1.Encoding
		GetStrict() bool
	})
	if !ok {
		return
	}
	to.Request = q.GetRequest()
	to.Encoding = q.GetEncoding()
	to.Strict = q.GetStrict()
	to.Method = q.GetMethod()
	if to.Method == invoke.GrainFollow {
		page, _ := feedpage.ParseRequest(q.GetRequest()) // the grain refuses a malformed request
		to.Feed = page.Feed
	}
}

// OperationWork is work that consists of one operation. Endpoint.Run intercepts and traces only such calls.
type OperationWork interface {
	Work
	Operation() *handles.Operation
}

// intercepted returns work that passes w through the interceptor.
func (c *Control) intercepted(w OperationWork) WorkFunc {
	o := w.Operation()
	to := TargetOf(o)
	if o.Method.Waits && c.MayWait(to.Kind, to.Method) {
		return func(ctx context.Context) error { return c.aroundWait(ctx, to, w.Run) }
	}
	return func(ctx context.Context) error {
		return c.Around(ctx, to, func(ctx context.Context) error { return w.Run(ctx) })
	}
}

// AroundAdmin is like Around for a request that is no operation. It does not intercept another node, or a caller
// who has the right to operate under an enforced access file.
func (c *Control) AroundAdmin(ctx context.Context, to Target, next func(context.Context) error) error {
	var who access.Caller
	who.Show(CredentialOf(ctx))
	if c.Forwarded(ctx) || c.Access.Operates(&who) {
		return next(ctx)
	}
	return c.Around(ctx, to, next)
}

// Around calls next, through the interceptor if there is one.
func (c *Control) Around(ctx context.Context, to Target, next func(context.Context) error) error {
	if c.Intercept == nil {
		return next(ctx)
	}
	return c.Intercept(tracing.JoinUnsampled(ctx, callinfo.From(ctx)), to, next)
}
