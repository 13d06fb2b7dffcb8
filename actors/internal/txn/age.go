package txn

import (
	"cmp"
	"time"

	"github.com/quern-io/quern/keyspace"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
)

// An Age orders the tries in a line. All shards agree on the order.
type Age struct {
	began  int64
	shard  uint32
	number uint64
}

// AgeOf returns the age of a try in a store with the given number of shards.
func AgeOf(try *storev1.Attempt, shards int) Age {
	return Age{try.GetBeganMs(), keyspace.Shard(try.GetHome(), uint32(shards)), try.GetNumber()}
}

// Older reports whether a is older than b.
func (a Age) Older(b Age) bool {
	return cmp.Or(cmp.Compare(a.began, b.began), cmp.Compare(a.shard, b.shard), cmp.Compare(a.number, b.number)) < 0
}

// headStart is how much older a transaction counts while it has holds.
const headStart = 5 * time.Second

// Began returns the beginning that a try reports for its transaction, which began at the given time in Unix
// milliseconds. A try that has holds goes first, because it keeps other grains from being used. Its head start is
// limited, so that a stream of such tries starves no other.
func Began(at int64, holds bool) int64 {
	if holds {
		return at - headStart.Milliseconds()
	}
	return at
}

// The bounds of [Patience]. Other calls wait twice as long for a held grain, so they outlast such a try.
const (
	MinPatience = time.Second
	maxPatience = 5 * time.Second
)

// Patience returns how long a try that has holds may wait for a grain, given its transaction's age in
// milliseconds. The patience is short at first, because it ends the cycles that pass through slow handlers. It
// grows with the age, so that a later try outlasts a handler that is merely slow.
func Patience(age int64) time.Duration {
	return min(max(time.Duration(age)*time.Millisecond, MinPatience), maxPatience)
}
