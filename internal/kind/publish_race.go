//go:build race

package kind

import "sync/atomic"

// publish uses an atomic store under the race detector, which would report a non-atomic store as a
// race.
func publish(to *uint64, value uint64) { atomic.StoreUint64(to, value) }
