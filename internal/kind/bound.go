package kind

import (
	"errors"

	"google.golang.org/protobuf/proto"
)

// Binder is a Kind that can run some of its methods without protobuf messages.
type Binder interface {
	// Bind returns the method that the command calls, or nil if that method needs [State.Apply]. The
	// command has no key and no arguments, and must not be retained. Bind may be called concurrently.
	Bind(command proto.Message) Bound
}

// Bound is a method that has been looked up in advance. It is used by one goroutine at a time, and
// never again once its handler has been abandoned, so it may reuse memory from one call to the next.
type Bound interface {
	// Apply has the same effect as [State.Apply], but takes an encoded request, which it must not
	// retain, and appends the encoded reply to *reply. For a user-defined kind, the request is the one
	// inside the GrainCommand, and the reply is a whole GrainReply. For a built-in kind, the request
	// lacks its first fields, the key and the idempotency key; Apply must defer any field that it does not know.
	Apply(s State, t *Turn, request []byte, reply *[]byte) (changed bool, err error)
}

// ErrDeferred is returned by a [Bound] that cannot handle a command. The shard undoes the turn, and
// the command runs again through [State.Apply].
var ErrDeferred = errors.New("kind: the command must run as a single operation")
