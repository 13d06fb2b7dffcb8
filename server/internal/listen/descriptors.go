package listen

import "sync/atomic"

// minReserve and maxReserve bound the file descriptors that are reserved for uses other than
// client connections, such as the store's files (Pebble alone uses up to 1,000) and connections to
// other services.
const (
	minReserve = 1_200
	maxReserve = 4_096
)

// descriptors limits the connections across all listeners, so that clients cannot use up the file
// descriptors that the store needs.
type descriptors struct {
	budget int64 // zero means no limit
	open   atomic.Int64
}

// newDescriptors reserves an eighth of the process's limit for other uses. The reserve is clamped
// to the range from minReserve to maxReserve, but is never more than half the limit.
func newDescriptors(limit int64) *descriptors {
	reserve := min(max(limit/8, minReserve), maxReserve, limit/2)
	return &descriptors{budget: limit - reserve}
}

// share returns the connection limit for one listener. The limit is maxConns or seven eighths of
// the budget, whichever is lower, so that some descriptors remain for the other listener.
func (d *descriptors) share(maxConns int) int64 {
	if d.budget == 0 {
		return int64(maxConns)
	}
	return min(int64(maxConns), d.budget-d.budget/8)
}

// take counts a new connection. It returns false if the budget is used up.
func (d *descriptors) take() bool {
	if n := d.open.Add(1); n <= d.budget || d.budget == 0 {
		return true
	}
	d.open.Add(-1)
	return false
}

func (d *descriptors) release() { d.open.Add(-1) }
