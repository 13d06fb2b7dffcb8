//go:build !unix

package listen

import "errors"

// readyReader is implemented only on Unix. On other platforms each connection keeps its own read
// buffer.
type readyReader struct{}

func tryRead(uintptr, []byte) (int, error) { return 0, errors.ErrUnsupported }

// descriptorLimit returns 0, because the limit is unknown on this platform.
func descriptorLimit() int64 { return 0 }
