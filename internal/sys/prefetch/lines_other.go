//go:build !amd64 || purego

package prefetch

import (
	"runtime"
	"unsafe"
)

// Lines loads the cache lines at the given addresses, each of which is nil or points into a variable.
// The processor waits for all of them at once.
//
//go:norace
func Lines(addresses ...unsafe.Pointer) {
	var sum byte
	for _, p := range addresses {
		if p != nil {
			sum += *(*byte)(p)
		}
	}
	runtime.KeepAlive(sum)
}
