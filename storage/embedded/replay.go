package embedded

import (
	"slices"

	"github.com/quern-io/quern/storage/internal/files"
	"github.com/quern-io/quern/storage/internal/journal"
	"github.com/quern-io/quern/storage/internal/payload"
	"github.com/quern-io/quern/storage/internal/states"
)

// replayed is the outcome of a replay.
type replayed struct {
	// next is the sequence number after the last intact frame.
	next uint64
	// last is the last journal file, and the field "end" is the offset after its last intact frame.
	last journal.File
	end  int64
	// first is the number of the first file that was replayed.
	first uint64
}

// replayer replays the journal of a data directory.
type replayer struct {
	directory *journal.Directory
	// position is the last sequence number that the state database includes.
	position uint64
	// tail and rows receive the changes after position.
	tail *states.Tail
	rows []payload.Row
}

// run applies every frame after r.position. It returns ErrCorrupt for any damage that a power
// failure cannot explain, and ErrNewer for a newer format.
func (r *replayer) run() (replayed, error) {
	found := replayed{}
	all, err := r.directory.Files()
	if err != nil {
		return found, err
	}
	all, err = r.needed(all)
	if err != nil {
		return found, err
	}
	found.first = all[0].Number
	for i, f := range all {
		until := uint64(0)
		if i+1 < len(all) {
			until = all[i+1].First
		}
		if found.next, found.end, err = r.file(f, until); err != nil {
			return found, err
		}
		found.last = f
	}
	if found.next <= r.position {
		return found, files.Corrupt(found.last.Path, found.end, "the journal ends at frame %d, but the state database is at frame %d", found.next-1, r.position)
	}
	return found, nil
}

// needed returns the files that must be replayed. It omits files that a rewritten file replaces,
// and files whose changes are all in the state database. The method checks that the remaining
// files continue where the state database ends.
func (r *replayer) needed(all []journal.File) ([]journal.File, error) {
	for i, f := range slices.Backward(all) {
		if f.Rewritten {
			all = all[i:]
			break
		}
	}
	for len(all) > 1 && all[1].First <= r.position+1 {
		all = all[1:]
	}
	if len(all) == 0 {
		return nil, files.Corrupt(r.directory.Dir, 0, "the journal is missing")
	}
	first := all[0]
	switch {
	case first.Rewritten && first.Base > r.position:
		return nil, files.Corrupt(first.Path, 0, "the state database is at frame %d, but this file requires frame %d", r.position, first.Base)
	case !first.Rewritten && first.First > r.position+1:
		return nil, files.Corrupt(first.Path, 0, "the state database is at frame %d, but this file starts at frame %d: a file is missing", r.position, first.First)
	}
	return all, nil
}

// file applies the frames of one file. The argument named "until" is the first sequence number of
// the next file, or 0 if f is the last file. The method returns the sequence number and the offset
// that follow the last intact frame.
func (r *replayer) file(f journal.File, until uint64) (uint64, int64, error) {
	data, err := files.Read(r.directory.FS, f.Path, -1)
	if err != nil {
		return 0, 0, err
	}
	base := r.tail.Adopt(data)
	ended := false
	next, end, err := r.directory.Frames(f, data, until, func(seq uint64, off int64, content []byte) error {
		if seq <= r.position {
			ended = true
			return nil
		}
		end, err := r.tail.Apply(r.rows, content, base+uint64(off)+journal.HeaderSize)
		if err != nil {
			return files.Corrupt(f.Path, off, "frame %d: %v", seq, err)
		}
		ended = ended || end
		return nil
	})
	if err == nil && f.Rewritten && until == 0 && !ended && !r.directory.Lenient() {
		err = files.Corrupt(f.Path, end, "bad frame %d in a part of the file that had already been synced to disk", next)
	}
	return next, end, err
}
