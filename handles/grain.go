package handles

import quernv1 "github.com/quern-io/quern/messages/quern/v1"

// KindGrain is the name that stands for all kinds of programs: the request names
// the kind.
const KindGrain = "grain"

// KindMany is the kind of what clients of earlier releases ask of several keys of a
// shard under one number.
const KindMany = "many"

// GrainState is the method of every kind by which the state of a grain is read.
const GrainState = "$state"

// GrainDelete is the method of every kind by which a grain is deleted whose state cannot be read.
// It fails with CONDITION_FAILED for any other grain.
const GrainDelete = "$delete"

// The methods of every kind about the messages of a grain: a list of them, and two that take
// a message's id. Their requests and replies are JSON.
const (
	GrainMessages = "$messages"
	GrainRetry    = "$retry"
	GrainDrop     = "$drop"
)

// The methods that carry calls of programs' kinds, for those who implement
// [Invoker].
var (
	GrainWrite = &Method{Kind: KindGrain, Name: "Write", Procedure: quernv1.GrainService_Write_FullMethodName, Write: true}
	// GrainWriteSlow is GrainWrite for methods whose handlers may wait.
	GrainWriteSlow = &Method{Kind: KindGrain, Name: "WriteSlow", Procedure: quernv1.GrainService_WriteSlow_FullMethodName, Write: true, Waits: true}
	GrainRead      = &Method{Kind: KindGrain, Name: "Read", Procedure: quernv1.GrainService_Read_FullMethodName}
)

// Kind returns the name of the grain's kind.
func (o *Operation) Kind() string {
	if o.Method.Many {
		return KindMany
	}
	if o.Method.Kind != KindGrain {
		return o.Method.Kind
	}
	if q, ok := o.Request.(interface{ GetKind() string }); ok {
		return q.GetKind()
	}
	return KindGrain
}
