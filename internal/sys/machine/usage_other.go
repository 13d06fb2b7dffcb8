//go:build !unix

package machine

import "time"

// CPUTime returns 0, because the CPU time is not available on this system.
func CPUTime() time.Duration { return 0 }
