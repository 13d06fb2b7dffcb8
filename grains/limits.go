package grains

import "time"

// MaxTTL is the maximum time to live of a counter or a map entry.
const MaxTTL = 3650 * 24 * time.Hour

// MaxValueBytes is the maximum size of a map entry's value.
const MaxValueBytes = 64 << 10

// The limits of a lock.
const (
	// MaxLease is the maximum TTL of a lease, and also the longest time that one request may wait
	// for the lock.
	MaxLease = 24 * time.Hour
	// MaxLockHolders and MaxLockWaiters are the maximum numbers of holders and waiters of one
	// lock. The limits are lower if owner names are longer than 26 bytes. If a lock has
	// MaxLockHolders holders, a further request in shared mode waits. If a lock has MaxLockWaiters
	// waiters, a further request fails with OVERLOADED.
	MaxLockHolders = 100_000
	MaxLockWaiters = 100_000
)

// The limits of a transaction.
const (
	// MaxTransactionSteps is the maximum number of conditions, and also the maximum number of
	// operations.
	MaxTransactionSteps = 128
	// MaxTransactionBytes is the maximum size of the encoded request.
	MaxTransactionBytes = 1 << 20
)
