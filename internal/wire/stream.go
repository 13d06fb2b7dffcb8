package wire

import "context"

// Stream is one end of a stream over any transport. One goroutine may call Send while another
// calls Recv.
type Stream interface {
	// Context returns a context that is canceled when the stream ends.
	Context() context.Context
	// Send sends a frame. It does not retain b.
	Send(b []byte) error
	// Recv returns the next frame, which is valid until the following call. Recv returns io.EOF
	// when the peer has finished sending.
	Recv() ([]byte, error)
	// Close aborts the stream, so that Send and Recv fail. Close may be called more than once,
	// from any goroutine.
	Close()
}
