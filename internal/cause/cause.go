// Package cause creates sentinel errors that name the reason to report to callers.
package cause

// New returns a sentinel error with the given text. If an operation fails with this error and has changed
// nothing, callers are given the reason that the error's Reason method returns.
//
// R must be failure.Reason. It is a type parameter because package failure imports this package.
func New[R ~uint8](reason R, text string) error { return &cause[R]{text, reason} }

type cause[R any] struct {
	text   string
	reason R
}

func (c *cause[R]) Error() string { return c.text }

// Reason returns the reason to report to callers.
func (c *cause[R]) Reason() R { return c.reason }
