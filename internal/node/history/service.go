// Package history reads the past of grains from a node's continuous backup, and puts grains back. Any node
// answers for all shards.
//
// A call reads the newest backup before the requested time in its place, and then the log from that backup to
// the present. It needs no index, and keeps nothing for the next call. The log must reach the present without
// a gap, because a grain that was purged at any later time must not be seen.
//
// PutBack turns its times into positions as a restore does, and refuses an ambiguous one; see package segments.
//
// # Putting back
//
// PutBack works in these stages:
//
//  1. It finds the grains in the log, and when they have changed.
//  2. It rebuilds their past in a temporary store.
//  3. It compares all grains with the present, which yields their versions.
//  4. It reads the rest of the log, and refuses the grains that have changed after the period.
//  5. It lists the pending messages that were sent after the time.
//  6. It ends if a grain has been refused, unless the caller accepts a partial result.
//  7. It writes the keys of the remaining grains to the audit trail.
//  8. It imports those grains, each on the condition that it still has its version.
//
// A change before stage 3 is therefore found in the log, and a later one fails the import. The other imports
// then go on, because stopping would leave more transactions divided.
//
// # Bounds
//
// A call keeps one segment in memory, its response, and the keys and versions of at most 100,000 grains. A node
// runs a few calls of List and one of PutBack at a time, and the others wait.
//
// # Tests
//
// The tests need a node, and are in internal/node (history_test.go, putback*_test.go).
package history

import (
	"context"
	"log/slog"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/actors/stored"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/node/backups"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/embedded/segments"
)

const (
	// concurrentLists is the number of calls of List that run at a time.
	concurrentLists = 4
	// maxShownBytes limits the states and differences in a response.
	maxShownBytes = 8 << 20
)

// Config connects a Service to its node.
type Config struct {
	Kinds   stored.Kinds
	Backups *backups.Service
	Store   storage.Store
	// Operator runs operations on the owners of their keys, with an operator's rights.
	Operator handles.Invoker
	// AwaitHold returns once no transaction holds a grain, or when ctx is done.
	AwaitHold func(ctx context.Context, kind, key string)

	// The temporary store is in DataDir, and leaves MinFreeBytes of the disk free.
	FS           vfs.FS
	DataDir      string
	MinFreeBytes int64

	Logger *slog.Logger
}

// Service implements HistoryService. Its methods may be called concurrently.
type Service struct {
	cfg Config
	// A call sends a value to one of these channels, and receives it when it has finished.
	listing, puttingBack chan struct{}
}

// New returns a Service, which needs no stop.
func New(cfg Config) *Service {
	return &Service{cfg: cfg, listing: make(chan struct{}, concurrentLists), puttingBack: make(chan struct{}, 1)}
}

// enter waits until a call may run.
func enter(ctx context.Context, running chan struct{}) (leave func(), _ error) {
	select {
	case running <- struct{}{}:
		return func() { <-running }, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// checkPeriod validates the times of a request. Either may be 0.
func checkPeriod(from, until int64) error {
	const skew = time.Minute // between the clocks of the caller and the node
	switch {
	case from < 0 || until < 0:
		return failure.New(failure.InvalidField, "a time is before 1970")
	case max(from, until) > time.Now().Add(skew).UnixMilli():
		return failure.New(failure.InvalidField, "a time is in the future, by the clock of the node")
	case until != 0 && until < from:
		return failure.New(failure.InvalidField, "the period ends before it begins")
	default:
		return nil
	}
}

// clock gives the commits of a log their times, in Unix milliseconds. It hides the differences between shards,
// but follows a clock that was set back. The zero value precedes all commits.
type clock int64

func (c *clock) at(commit segments.Commit) int64 {
	at := clock(commit.Time.UnixMilli())
	if at > *c || int64(*c-at) > segments.ClockSlack.Milliseconds() {
		*c = at
	}
	return int64(*c)
}
