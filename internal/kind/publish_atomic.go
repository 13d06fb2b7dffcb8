//go:build race || 386 || arm || mips || mipsle

package kind

import "sync/atomic"

// publish uses an atomic store under the race detector, which would report a non-atomic store as a
// race, and on 32-bit processors, where a reader could see half of the value.
func publish(to *uint64, value uint64) { atomic.StoreUint64(to, value) }
