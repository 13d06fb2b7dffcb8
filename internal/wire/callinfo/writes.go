package callinfo

import (
	"context"
	"sync/atomic"

	"github.com/quern-io/quern/failure"
)

// writeCount describes the calls of a context.
type writeCount struct {
	atomic.Int64

	failed atomic.Pointer[error] // the error of the latest call that has failed
}

// CountWrites returns a context whose Info counts the writes that are made with it, or with a context
// derived from it; see [Info.MayHaveWritten]. A context that already counts goes on with its count.
func CountWrites(ctx context.Context) context.Context {
	if From(ctx).CountsWrites() {
		return ctx
	}
	info := From(ctx).Copy()
	info.writes = new(writeCount)
	return With(ctx, &info)
}

// CountsWrites reports whether i comes from a context of CountWrites.
func (i *Info) CountsWrites() bool { return i != nil && i.writes != nil }

// BeginCall counts a call that is about to start, if it is a write.
func (i *Info) BeginCall(write bool) {
	if i.CountsWrites() && write {
		i.writes.Add(1)
	}
}

// EndCall takes a write out of the count again if its error proves that it has changed nothing.
func (i *Info) EndCall(write bool, err error) {
	if !i.CountsWrites() || err == nil {
		return
	}
	i.writes.failed.Store(new(err))
	if write && failure.OutcomeOf(err) == failure.NotDone {
		i.writes.Add(-1)
	}
}

// MayHaveWritten reports whether a counted write has been applied, has an unknown outcome, or is running.
func (i *Info) MayHaveWritten() bool { return i.CountsWrites() && i.writes.Load() > 0 }

// LastError returns the latest error that EndCall has seen, or nil. i must count writes.
func (i *Info) LastError() error {
	if err := i.writes.failed.Load(); err != nil {
		return *err
	}
	return nil
}
