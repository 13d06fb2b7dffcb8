package states

import "github.com/quern-io/quern/internal/machine"

const (
	minTail = 1 << 20
	maxTail = 32 << 20
)

// DefaultTail returns the default size at which a tail is frozen. The size is 32 MiB, but at most
// 1/64 of the memory that this process may use, because tails can take four times that size in the
// worst case.
func DefaultTail() int64 { return tailFor(machine.FindMemory().Bytes) }

// tailFor returns the default tail size for the given amount of memory. The argument is 0 if the
// amount is unknown.
func tailFor(memory uint64) int64 {
	const share = 64
	if memory == 0 {
		return maxTail
	}
	return int64(min(max(memory/share, minTail), maxTail))
}
