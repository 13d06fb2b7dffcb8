package op

// A Leaver is a [Completer] whose caller may stop waiting. The engine asks only about operations that have had
// to wait for a processor or for a busy grain, and may then fail them without running them.
type Leaver interface {
	// Gone reports whether nobody waits for the result any longer. It is not called after Completed, and
	// follows the same rules.
	Gone() bool
}

// Gone reports whether the caller of an operation is known to have stopped waiting. The argument may be nil.
func Gone(done Completer) bool {
	l, ok := done.(Leaver)
	return ok && l.Gone()
}

// A Queuer is a [Completer] that wants to know if its operation waits for a processor.
type Queuer interface {
	// Queued may be called any number of times before Completed, and follows the same rules. The operation
	// will run only after a call of [Leaver.Gone].
	Queued()
}

// Queued tells the completer of an operation that the operation waits for a processor. The argument may be nil.
func Queued(done Completer) {
	if q, ok := done.(Queuer); ok {
		q.Queued()
	}
}
