package failure

// cause is the error type that NewCause returns.
type cause struct {
	text   string
	reason Reason
}

// NewCause is for the engine; programs do not need it. It returns a sentinel error with the given
// text. If an operation fails with this error and has changed nothing, callers are given the
// reason that the error's Reason method returns.
func NewCause(reason Reason, text string) error { return &cause{text, reason} }

func (c *cause) Error() string { return c.text }

// Reason returns the reason to report to callers.
func (c *cause) Reason() Reason { return c.reason }
