package files

import (
	"errors"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// The reserve of free space does not help if another program fills the disk. A store whose disk is getting
// tight therefore allocates a ballast file, and deletes it when it needs room to start or to remove data.
// A running store can use up that room too, so a second file is deleted only by a start.

// These are the names of the ballasts in a data directory. The files have no content, and may be deleted.
const (
	BallastFile      = "BALLAST"
	StartBallastFile = "BALLAST.start"
)

// tightBallasts is the free space beyond the reserve, in sizes of BallastFile, below which a disk gets its ballasts.
const tightBallasts = 16

// These are the states of a ballast. Only the goroutine that has set ballastBusy touches the file.
const (
	ballastUnknown = iota // an earlier process may have left the file
	ballastBusy
	ballastKept
	ballastGone
)

// A ballast is a file that sets space aside.
type ballast struct {
	name  string
	size  uint64
	state atomic.Uint32
}

// KeepBallast allocates a missing ballast if the last Check has found the disk tight, unless the ballast would
// make the disk full. It is cheap if there is nothing to do.
func (s *Space) KeepBallast() {
	b := &s.ballast
	if b.state.Load() == ballastKept {
		b = &s.startBallast
	}
	was := b.state.Load()
	if was == ballastBusy || was == ballastKept || b.size == 0 {
		return
	}
	s.mu.Lock()
	wanted := !s.unknown && s.free >= s.Reserve()+b.size && s.free < s.Reserve()+tightBallasts*s.ballast.size
	s.mu.Unlock()
	if !wanted || !b.state.CompareAndSwap(was, ballastBusy) {
		return
	}
	defer s.setBallast(b, ballastKept) // a failure is not retried: some file systems cannot allocate in advance
	f, err := s.fs.OpenReadWrite(s.fs.PathJoin(s.dir, b.name), vfs.WriteCategoryUnspecified)
	if err == nil {
		err = errors.Join(f.Preallocate(0, int64(b.size)), f.Close())
	}
	if err != nil {
		s.log.Warn("cannot set space aside for a start on a full disk", slog.String("dir", s.dir), slog.Any("err", err))
	}
}

// DropBallast deletes BallastFile if less than its size is free.
func (s *Space) DropBallast() { s.drop(&s.ballast) }

// MakeRoomToStart is like DropBallast, but also deletes StartBallastFile if that was not enough.
func (s *Space) MakeRoomToStart() {
	s.drop(&s.ballast)
	s.drop(&s.startBallast)
}

// drop deletes a ballast if less than its size is free.
func (s *Space) drop(b *ballast) {
	was := b.state.Load()
	if was == ballastBusy || was == ballastGone || s.want < 0 {
		return
	}
	usage, err := s.fs.GetDiskUsage(s.dir)
	if err != nil || usage.AvailBytes >= b.size || !b.state.CompareAndSwap(was, ballastBusy) {
		return
	}
	err = s.fs.Remove(s.fs.PathJoin(s.dir, b.name))
	if err != nil && !IsNotExist(err) {
		s.setBallast(b, was)
		return
	}
	if err == nil {
		s.log.Warn("using the space that was set aside for a full disk", slog.String("dir", s.dir))
	}
	s.setBallast(b, ballastGone)
}

// setBallast ends a change of a ballast, after which the free space must be measured again.
func (s *Space) setBallast(b *ballast, state uint32) {
	s.mu.Lock()
	s.read = time.Time{}
	s.mu.Unlock()
	b.state.Store(state)
}

// Borrow is like Check, but drops the ballast instead of failing, if that helps.
func (s *Space) Borrow(n int64, use Use) error {
	if s.Check(n, use) == nil {
		return nil
	}
	s.DropBallast()
	return s.Check(n, use)
}
