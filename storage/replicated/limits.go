package replicated

import "cmp"

// Limits are the sizes of a replica's buffers, files and windows. Zero selects the default. Tests
// choose small values, so that a few commits are enough to cause checkpoints, snapshots and full
// windows. The replicas of a group may have different limits.
type Limits struct {
	// TailBytes is the amount of applied data after which a checkpoint starts. The default is 32
	// MiB, or less on a machine with little memory.
	TailBytes uint32
	// CacheBytes is the size of the block cache. The default is the same as in the embedded store.
	CacheBytes uint32
	// LogFileBytes is the size at which the log starts a new file. The default is TailBytes.
	LogFileBytes uint32
	// LogKeepBytes is how much of the log is kept for lagging replicas. The default is eight times
	// TailBytes, or up to half of the size of the data while a replica needs it.
	LogKeepBytes uint32
	// InflightMessages and InflightBytes limit the unacknowledged appends to each replica. The
	// defaults are 256 and 64 MiB.
	InflightMessages, InflightBytes uint32
	// AppendBytes limits the size of an append with more than one entry. The default is 1 MiB. The
	// value is capped at InflightBytes and at 16 MiB.
	AppendBytes uint32
	// ApplyBytes limits the total size of the entries that are applied together, unless a single
	// entry is larger. The default is 16 MiB.
	ApplyBytes uint32
}

// Default values for Limits.
const (
	maxInflightMessages = 256
	maxInflightBytes    = 64 << 20
	maxApplyBytes       = 16 << 20
)

// withDefaults fills in raft's limits. dirOptions fills in the disk's limits.
func (l Limits) withDefaults() Limits {
	l.InflightMessages = cmp.Or(l.InflightMessages, maxInflightMessages)
	l.InflightBytes = cmp.Or(l.InflightBytes, maxInflightBytes)
	l.AppendBytes = min(cmp.Or(l.AppendBytes, messageBytes), l.InflightBytes, maxEntryBytes)
	l.ApplyBytes = cmp.Or(l.ApplyBytes, maxApplyBytes)
	return l
}
