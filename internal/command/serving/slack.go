package serving

import (
	"io/fs"
	"time"
)

// While a goroutine waits for the disk, Go's monitor thread wakes every 70 µs, which costs more than a small commit. A
// timer slack lets it sleep longer. But that thread also passes the processor on to another goroutine, so the slack limits
// how many reads of the disk can start in a second.
const (
	cachedSlack   = time.Millisecond
	uncachedSlack = 300 * time.Microsecond
)

// timerSlack returns the slack for a node with the given data directory and memory. The heap may take half of the memory,
// so tables beyond the other half are read from the disk.
func timerSlack(data fs.FS, memory uint64) time.Duration {
	tables, _ := fs.Glob(data, "states/*.sst") // the pattern is valid, and the store reports an unreadable directory
	var size uint64
	for _, name := range tables {
		if info, err := fs.Stat(data, name); err == nil {
			size += uint64(info.Size())
		}
		if memory > 0 && size > memory/2 {
			return uncachedSlack
		}
	}
	return cachedSlack
}
