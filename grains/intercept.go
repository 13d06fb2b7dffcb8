package grains

import "context"

// Interceptor wraps the calls, watches, follows and other requests for grains that a node receives from its clients;
// see quern.Config.Interceptors. It runs before the call is routed to its grain, may block, and must be
// safe for concurrent use.
//
// To allow the call, the interceptor calls next once and returns the result. For a watch or a follow,
// next returns when the stream ends, and canceling its context ends the stream. The interceptor must
// pass its own context or one that it has derived from it, for example with [WithUser] or [WithMeta].
//
// To refuse the call, the interceptor returns an error without calling next. The client then gets
// DENIED with the error's text. A *failure.Error with the reason UNAUTHENTICATED keeps that reason,
// and a retryable one becomes OVERLOADED, which clients retry. If the interceptor panics, only this
// call fails, with HANDLER_FAILED.
//
// An interceptor cannot change the outcome of a write that has run. If it fails after next has
// succeeded, the client gets INTERNAL, which means that the write may have been applied.
type Interceptor func(ctx context.Context, call Call, next func(context.Context) error) error

// Call describes a call, a watch or a follow to an [Interceptor].
type Call struct {
	// Kind is the current name of a user-defined kind, even if the client has used the name that was
	// passed to [Kind.StoredAs]. For a built-in kind it is "counter", "map" or "lock". Requests that
	// concern several keys have the kind "many", "transaction" or "transfer" (an import), and
	// their Key does not cover all of those keys. A request that bypasses the handlers, such as an export
	// or a purge, has the kind "admin". Inside its next, it passes again with each kind that it may concern.
	Kind Name
	Key  string
	// Method is the method that is called or watched, such as "Post" or "$state". For a follow,
	// Method is empty and Feed names the feed.
	Method, Feed string
	// A query can read every grain of its kind, and has no Key. Its Method is "$changes", or else "$find",
	// even for a total. Index is the index that "$find" uses, and is empty if the query selects keys, as [All] does.
	// A list of keys and a read of many keys count as such a query.
	Index string
	// ReadOnly is true if the node knows that the call cannot change anything. It is false for a read with a guard,
	// which can fence later writes.
	ReadOnly bool
	// Watch is true for a watch and for a follow.
	Watch  bool
	Caller Caller
	// Meta is a copy of the call's metadata, with the keys in lower case.
	Meta map[string]string
}
