package handles

import quernv1 "github.com/quern-io/quern/messages/quern/v1"

// KindGrain is the Method.Kind of calls to all user-defined kinds. The request names the actual
// kind.
//
// Audience: libraries.
const KindGrain = "grain"

// KindMany is the kind that runs bulk operations for clients of earlier releases. Those clients
// send several keys of a shard under one sequence number.
//
// Deprecated: only the engine needs it.
const KindMany = "many"

// GrainState is a built-in method that reads a grain's state. Every user-defined kind has this
// method.
//
// Audience: operators.
const GrainState = "$state"

// GrainDelete is a built-in method that deletes a grain whose state cannot be read. Every
// user-defined kind has this method. It fails with CONDITION_FAILED for a grain whose state can be
// read.
//
// Audience: operators.
const GrainDelete = "$delete"

// These built-in methods manage a grain's pending messages. Every user-defined kind has these
// methods. GrainMessages lists the messages; GrainRetry and GrainDrop take a message's id. The
// requests and replies of all three methods are JSON. If a grain has too many reminders to list, the
// last element of the list has the number of the missing ones in its member "omitted".
const (
	GrainMessages = "$messages"
	GrainRetry    = "$retry"
	GrainDrop     = "$drop"
)

// GrainFollow is a built-in method that reads a page of a public feed. Every user-defined kind has
// this method. Programs use it through [FollowFeed].
//
// Audience: libraries.
const GrainFollow = "$follow"

// The methods that carry calls to user-defined kinds, for use by implementations of [Invoker].
//
// Audience: libraries.
var (
	GrainWrite = &Method{Kind: KindGrain, Name: "Write", Procedure: quernv1.GrainService_Write_FullMethodName, Write: true}
	// GrainWriteSlow is like GrainWrite, for methods with slow handlers.
	GrainWriteSlow = &Method{Kind: KindGrain, Name: "WriteSlow", Procedure: quernv1.GrainService_WriteSlow_FullMethodName, Write: true, Waits: true}
	GrainRead      = &Method{Kind: KindGrain, Name: "Read", Procedure: quernv1.GrainService_Read_FullMethodName}
	// GrainPoll is a read that waits for a new reply; see [WatchRead] and [FollowFeed].
	GrainPoll = &Method{Kind: KindGrain, Name: "Poll", Procedure: quernv1.GrainService_Poll_FullMethodName, Waits: true}
)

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
