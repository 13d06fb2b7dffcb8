//go:build !purego

package prefetch

import "unsafe"

// Lines starts to load the cache lines at the given addresses, each of which is nil or points into a
// variable. It does not wait for them.
//
//go:noescape
func Lines(addresses ...unsafe.Pointer)
