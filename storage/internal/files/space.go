package files

import (
	"fmt"
	"log/slog"
	"math"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
)

const (
	// The free space is measured again after spaceAge has elapsed, after spaceBytes have been
	// written, or if the bytes written since could decide a check.
	spaceAge   = 50 * time.Millisecond
	spaceBytes = 4 << 20
)

// Space monitors the free space of a data directory.
type Space struct {
	fs   vfs.FS
	dir  string
	want int64 // the reserve; negative disables the check
	log  *slog.Logger

	ballast, startBallast ballast

	mu      sync.Mutex
	read    time.Time
	free    uint64
	unknown bool
	since   int64
	full    bool // the state that was last logged
}

// defaultMinFree is the reserve on a disk of at least 2 GiB.
const defaultMinFree = 256 << 20

// NewSpace returns a Space that keeps the given number of bytes free in dir as a reserve. Zero
// means 256 MiB, but at most an eighth of the disk. A negative value disables the check.
func NewSpace(fs vfs.FS, dir string, want int64, log *slog.Logger) *Space {
	if want == 0 {
		want = DefaultReserve(fs, dir)
	}
	s := &Space{fs: fs, dir: dir, want: want, log: log}
	s.ballast = ballast{name: BallastFile, size: s.working() / 2}
	s.startBallast = ballast{name: StartBallastFile, size: s.working() / 4} // two tails of the default size
	return s
}

// DefaultReserve returns the default reserve of the disk that holds dir.
func DefaultReserve(fs vfs.FS, dir string) int64 {
	usage, err := fs.GetDiskUsage(dir)
	if err != nil {
		return defaultMinFree
	}
	return min(defaultMinFree, int64(usage.TotalBytes/8))
}

// Use is the purpose of a write. Each purpose may go further into the reserve than the one before.
type Use int

const (
	// ForCommits leaves the whole reserve.
	ForCommits Use = iota
	// ForReplication is for data that other replicas have accepted.
	ForReplication
	// ForDeletions is for commits that shrink the store.
	ForDeletions
	// ForFullGroup is for data that other replicas have accepted while they take only deletions and raises.
	ForFullGroup
	// ForTables is for Pebble's tables, through which deletions free their space. The rest is for its MANIFEST.
	ForTables
)

// working returns the part of the reserve that the store needs for its own work.
func (s *Space) working() uint64 { return min(s.Reserve(), defaultMinFree) }

// floor returns the number of bytes that a use must leave free.
func (s *Space) floor(use Use) uint64 {
	switch use {
	case ForCommits:
		return s.Reserve()
	case ForReplication:
		return s.Reserve() / 2
	case ForDeletions:
		return s.working() / 4
	case ForFullGroup:
		return s.working() / 6
	default:
		return s.working() / 8
	}
}

// Reserve returns the number of bytes that must stay free.
func (s *Space) Reserve() uint64 { return uint64(max(0, s.want)) }

// Room returns the number of bytes that can be written before Check fails, or NaN if the file
// system does not report its free space.
func (s *Space) Room() float64 {
	usage, err := s.fs.GetDiskUsage(s.dir)
	if err != nil {
		return math.NaN()
	}
	return max(0, float64(usage.AvailBytes)-float64(s.Reserve()))
}

// Check returns ErrFull if writing n more bytes would leave less free space than the use must leave.
func (s *Space) Check(n int64, use Use) error {
	if s.want < 0 {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.since += n
	doubtful := n > 0 && s.free < s.floor(use)+uint64(s.since)
	if now := time.Now(); now.Sub(s.read) >= spaceAge || s.since >= spaceBytes || (doubtful && !s.unknown) {
		usage, err := s.fs.GetDiskUsage(s.dir)
		s.read = now
		s.since = n
		s.free = usage.AvailBytes
		// Keep going if the file system does not report its free space. The store also handles
		// writes that fail on a full disk.
		if err != nil && !s.unknown {
			s.log.Warn("cannot measure the free disk space, so no reserve is kept", slog.String("dir", s.dir), slog.Any("err", err))
		}
		s.unknown = err != nil
	}
	refused := !s.unknown && s.free < s.floor(use)+uint64(n)
	if use == ForCommits {
		s.logTransition(refused)
	}
	if !refused {
		return nil
	}
	remedy := "free some disk space"
	if use == ForCommits {
		remedy += `, or delete data and run "quern store compact"`
	}
	return fmt.Errorf("%w: %d bytes free in %s, %d bytes reserved: %s", ErrFull, s.free, s.dir, s.floor(use), remedy)
}

// logTransition logs when writes start to be refused and when space is available again. The
// message that space is available again is logged only once the free space exceeds the reserve by
// an eighth, because the free space fluctuates with each checkpoint. s.mu must be held.
func (s *Space) logTransition(refused bool) {
	switch {
	case refused && !s.full:
		s.log.Error("the disk is full; writes are refused until there is room", slog.String("dir", s.dir),
			slog.Uint64("free_bytes", s.free), slog.Int64("reserve_bytes", s.want))
	case !refused && s.full && (s.unknown || s.free >= uint64(s.want)*9/8):
		s.log.Info("disk space available again, accepting writes", slog.String("dir", s.dir), slog.Uint64("free_bytes", s.free))
	default:
		return
	}
	s.full = refused
}
