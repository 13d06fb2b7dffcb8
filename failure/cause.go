package failure

import "github.com/quern-io/quern/internal/cause"

// NewCause returns a sentinel error with the given text, whose method Reason returns the reason.
//
// Deprecated: only the engine needs it. Use [New] or [Wrap].
func NewCause(reason Reason, text string) error { return cause.New(reason, text) }
