package embedded

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/internal/sys/wake"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/internal/files"
	"github.com/quern-io/quern/storage/internal/journal"
	"github.com/quern-io/quern/storage/internal/payload"
)

// The store's log is its journal, and the number of an entry is the sequence number of its frame. With
// Options.KeepLog, the files that a recovery no longer needs stay in the directory until they have been read.

var _ storage.Logged = (*Store)(nil)

const (
	// keptTails limits the size of the kept files, in units of Options.TailBytes.
	keptTails = 32
	// spareTails is the free space beyond the reserve, in the same units, below which only the files of the last
	// checkpoint are kept, and only for readGrace. Without that, each backup would cause a gap, and so another backup.
	spareTails = 2
	readGrace  = 5 * time.Second
	// trimEvery is how often the store checks whether it must still keep those files.
	trimEvery = time.Second
)

// keptLog is the state of the files that are kept for the reader of the log.
type keptLog struct {
	// after is the argument of the last call of KeepLog.
	after atomic.Uint64
	// busy is a lock that is acquired by sending a value. It is held while files are listed or deleted.
	busy chan struct{}
	// obsolete is the number of the first file that a recovery needs. It is guarded by busy.
	obsolete uint64
	// recent is the value of obsolete before the last checkpoint, which ended at flushed. Both are guarded by busy.
	recent  uint64
	flushed time.Time
}

// place is the decoded form of a storage.Position. Each file has a random salt, and each start begins a
// new file, so two copies of a directory have no place in common once they differ.
type place struct {
	number, salt uint64
	offset       int64 // of the next frame
}

func (p *place) position() storage.Position {
	note := binary.LittleEndian.AppendUint64(nil, p.salt)
	return storage.Position{Number: p.number, Note: binary.LittleEndian.AppendUint64(note, uint64(p.offset))}
}

func placeOf(p storage.Position) (_ place, ok bool) {
	if len(p.Note) != 16 {
		return place{}, false
	}
	offset := int64(binary.LittleEndian.Uint64(p.Note[8:]))
	return place{number: p.Number, salt: binary.LittleEndian.Uint64(p.Note), offset: offset}, offset >= journal.FirstFrame
}

// LogEnd implements storage.Logged. It returns ErrClosed, ErrBroken or the context's error.
func (s *Store) LogEnd(ctx context.Context) (storage.Position, error) {
	g, err := s.lockWrite(ctx, math.MaxInt64)
	if err != nil {
		return storage.Position{}, err
	}
	end := place{number: g.journal.Next() - 1, salt: g.journal.File().Salt, offset: g.journal.Offset()}
	<-s.write
	return end.position(), nil
}

// KeepLog implements storage.Logged. It has no effect without Options.KeepLog.
func (s *Store) KeepLog(after uint64) { s.kept.after.Store(after) }

// ReadLog implements storage.Logged. It returns storage.ErrLogGap, an error of LogEnd or a file system
// error.
func (s *Store) ReadLog(ctx context.Context, from storage.Position, yield func(uint64, []byte) bool) (storage.Position, error) {
	end, err := s.LogEnd(ctx)
	if err != nil {
		return from, err
	}
	directory := &journal.Directory{FS: s.o.FS, Dir: s.o.FS.PathJoin(s.o.Dir, journalDir), Cluster: s.info.ClusterID}
	s.kept.busy <- struct{}{}
	all, err := directory.Files()
	<-s.kept.busy
	if err != nil {
		return from, fmt.Errorf("embedded: read the log: %w", err)
	}
	// lastOf returns the number of the last durable frame of a file.
	lastOf := func(i int) uint64 {
		if i+1 == len(all) {
			return end.Number
		}
		return min(all[i+1].First-1, end.Number)
	}
	at, ok := placeOf(from)
	first := slices.IndexFunc(all, func(f journal.File) bool { return f.Salt == at.salt })
	if !ok || first < 0 || at.number+1 < all[first].First || at.number > lastOf(first) {
		return from, fmt.Errorf("%w: the journal no longer has frame %d", storage.ErrLogGap, from.Number)
	}
	more := true
	for i := first; i < len(all) && more && err == nil; i++ {
		if at.number < lastOf(i) {
			more, err = at.read(directory, all[i], lastOf(i), yield)
		}
	}
	if errors.Is(err, ErrCorrupt) || files.IsNotExist(err) {
		err = fmt.Errorf("%w: %w", storage.ErrLogGap, err)
	}
	return at.position(), err
}

// read advances p through a file, up to the frame with the number last. The place p must be in that file
// or at the end of an earlier one. The result is false if yield has returned false.
func (p *place) read(directory *journal.Directory, f journal.File, last uint64, yield func(uint64, []byte) bool) (more bool, err error) {
	next := *p
	if next.salt != f.Salt {
		next.salt, next.offset = f.Salt, journal.FirstFrame
	}
	r, err := directory.Read(f, next.offset, next.number+1)
	if err != nil {
		return false, err
	}
	defer r.Close()
	// The frames of a recovery repeat earlier commits. No place is among them.
	repeats := f.Rewritten && next.offset == journal.FirstFrame
	for next.number < last {
		content, err := r.Next()
		if err != nil {
			return false, err
		}
		next.number++
		next.offset += int64(journal.HeaderSize + len(content))
		if repeats && !payload.IsEnd(content) {
			continue
		}
		repeats = false
		*p = next
		if payload.HasBatches(content) && !yield(next.number, content) {
			return false, nil
		}
	}
	return true, nil
}

// releaseFlushed is release for the files that a checkpoint has just replaced.
func (g *generation) releaseFlushed(number uint64) {
	kept := &g.s.kept
	kept.busy <- struct{}{}
	kept.recent, kept.flushed = kept.obsolete, time.Now()
	<-kept.busy
	g.release(number)
}

// release deletes the journal's files whose numbers are below the given number, which a recovery no longer
// needs. With Options.KeepLog, it leaves those that have not been read to a later call.
func (g *generation) release(number uint64) {
	s := g.s
	if !s.o.KeepLog {
		g.directory.Drop(number)
		return
	}
	s.kept.busy <- struct{}{}
	defer func() { <-s.kept.busy }()
	s.kept.obsolete = max(s.kept.obsolete, number)
	g.directory.Drop(g.firstKept())
}

// firstKept returns the number of the first file that must stay. s.kept.busy must be held.
//
// A file stays until a frame of the next file has been read, because the reader's place names its file.
func (g *generation) firstKept() uint64 {
	s := g.s
	first := s.kept.obsolete
	short := s.space.Room() < float64(spareTails*s.o.TailBytes)
	if short && time.Since(s.kept.flushed) > readGrace {
		return first
	}
	all, err := g.directory.Files()
	if err != nil { // the reader cannot list the files either
		return first
	}
	room := keptTails * s.o.TailBytes
	for i := len(all) - 2; i >= 0 && all[i+1].First > s.kept.after.Load(); i-- {
		if all[i].Number >= first {
			continue
		}
		info, err := s.o.FS.Stat(all[i].Path)
		if err != nil || info.Size() > room || (short && all[i].Number < s.kept.recent) {
			break
		}
		room -= info.Size()
		first = all[i].Number
	}
	return first
}

// trimLog deletes the kept files that have been read, or for which the disk has no room any more.
func (s *Store) trimLog() {
	s.mu.Lock()
	g := s.mu.gen
	s.mu.Unlock()
	g.release(0)
}

// eraseJournal deletes the files whose numbers are below the given number, for good. With Options.KeepLog,
// it first waits until the frame with the number next, which is in none of those files, has been read.
func (g *generation) eraseJournal(ctx context.Context, number, next uint64) error {
	s := g.s
	for began := time.Now(); s.o.KeepLog && s.kept.after.Load() < next; {
		if time.Since(began) > storage.KeptPatience {
			return storage.ErrLogKept
		}
		if !wake.After(trimEvery/10, ctx.Done()) {
			return ctx.Err()
		}
	}
	s.kept.busy <- struct{}{}
	defer func() { <-s.kept.busy }()
	return g.directory.Erase(number)
}
