package files

import (
	"errors"
	"log/slog"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// The reserve of free space does not help if another program fills the disk. A store whose disk is getting
// tight therefore allocates a ballast file, and deletes it when it needs room to start or to remove data.

// BallastFile is the name of the ballast in a data directory. The file has no content, and may be deleted.
const BallastFile = "BALLAST"

// tightBallasts is the free space beyond the reserve, in ballasts, below which a disk gets its ballast.
const tightBallasts = 16

// These are the states of the ballast. Only the goroutine that has set ballastBusy touches the file.
const (
	ballastUnknown = iota // an earlier process may have left the file
	ballastBusy
	ballastKept
	ballastGone
)

func (s *Space) ballastBytes() uint64 { return s.working() / 2 }

// KeepBallast allocates the ballast if the last Check has found the disk tight, unless the ballast would make
// the disk full. It is cheap if there is nothing to do.
func (s *Space) KeepBallast() {
	was, size := s.ballast.Load(), s.ballastBytes()
	if was == ballastBusy || was == ballastKept || size == 0 {
		return
	}
	s.mu.Lock()
	wanted := !s.unknown && s.free >= s.Reserve()+size && s.free < s.Reserve()+tightBallasts*size
	s.mu.Unlock()
	if !wanted || !s.ballast.CompareAndSwap(was, ballastBusy) {
		return
	}
	defer s.setBallast(ballastKept) // a failure is not retried: some file systems cannot allocate in advance
	f, err := s.fs.OpenReadWrite(s.fs.PathJoin(s.dir, BallastFile), vfs.WriteCategoryUnspecified)
	if err == nil {
		err = errors.Join(f.Preallocate(0, int64(size)), f.Close())
	}
	if err != nil {
		s.log.Warn("cannot set space aside for a start on a full disk", slog.String("dir", s.dir), slog.Any("err", err))
	}
}

// DropBallast deletes the ballast if less than its size is free.
func (s *Space) DropBallast() {
	was := s.ballast.Load()
	if was == ballastBusy || was == ballastGone || s.want < 0 {
		return
	}
	usage, err := s.fs.GetDiskUsage(s.dir)
	if err != nil || usage.AvailBytes >= s.ballastBytes() || !s.ballast.CompareAndSwap(was, ballastBusy) {
		return
	}
	err = s.fs.Remove(s.fs.PathJoin(s.dir, BallastFile))
	if err != nil && !IsNotExist(err) {
		s.setBallast(was)
		return
	}
	if err == nil {
		s.log.Warn("using the space that was set aside for a full disk", slog.String("dir", s.dir))
	}
	s.setBallast(ballastGone)
}

// setBallast ends a change of the ballast, after which the free space must be measured again.
func (s *Space) setBallast(state uint32) {
	s.mu.Lock()
	s.read = time.Time{}
	s.mu.Unlock()
	s.ballast.Store(state)
}

// Borrow is like Check, but drops the ballast instead of failing, if that helps.
func (s *Space) Borrow(n int64, use Use) error {
	if s.Check(n, use) == nil {
		return nil
	}
	s.DropBallast()
	return s.Check(n, use)
}
