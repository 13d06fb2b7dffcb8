package journal

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/internal/sys/atomicfile"
	"github.com/quern-io/quern/storage/internal/files"
)

const (
	nameSuffix = ".log"
	// tempName is the name of a file that has not been published yet.
	tempName = "next.tmp"
	// spareName is the name of an obsolete file that will be reused as the next journal file. The
	// file's blocks are already allocated, so syncs need not update metadata. The file's old
	// frames are ignored, because their checksums use a different salt.
	spareName = "spare.tmp"
)

// FileName returns the name of the journal file with the given number.
func FileName(number uint64) string { return fmt.Sprintf("%08d%s", number, nameSuffix) }

// parseName returns the number in the name of a journal file.
func parseName(name string) (uint64, bool) {
	digits, ok := strings.CutSuffix(name, nameSuffix)
	if !ok || len(digits) < 8 {
		return 0, false
	}
	n, err := strconv.ParseUint(digits, 10, 64)
	return n, err == nil && FileName(n) == name
}

// Directory holds the files of a journal. A Directory's methods may be called concurrently with
// the methods of a Journal that writes to the directory.
type Directory struct {
	FS      vfs.FS
	Dir     string
	Cluster [16]byte
	// Hooks is nil except in tests.
	Hooks *Hooks
	// NoReuse keeps new files from reusing the spare file, which has old frames.
	NoReuse atomic.Bool

	// spare is the state of the spare file. Only the goroutine that has changed the state to
	// spareBusy may rename a file to or from spareName.
	//
	// Invariant: in the state spareReady, the rename to spareName is durable. A power failure therefore
	// cannot give the old name to a file that has new frames.
	spare atomic.Uint32
	// firstReusable is the lowest number of a file that may become the spare file, or 0 if no file
	// may. A file whose sync has failed is never reused, because its later syncs cannot be trusted.
	// The same applies to a file that this Directory did not begin, because its history is unknown.
	firstReusable atomic.Uint64
}

// These are the states of the spare file.
const (
	spareNone = iota
	spareBusy
	spareReady
)

// Hooks inject bugs into a journal. Tests set the hooks to prove that the tests would catch such
// bugs.
type Hooks struct {
	// SkipSync disables the syncing of frames.
	SkipSync bool
	// Lenient treats every bad frame as a torn append.
	Lenient bool
}

// Lenient reports whether every bad frame is treated as a torn append.
func (f *Directory) Lenient() bool { return f.Hooks != nil && f.Hooks.Lenient }

// File describes a journal file on disk.
type File struct {
	Path string
	Header
}

// Files reads the headers of all journal files, in numerical order. It returns ErrCorrupt or
// ErrNewer if a header is unusable.
func (f *Directory) Files() ([]File, error) {
	numbers, err := f.numbers()
	if files.IsNotExist(err) {
		return nil, files.Corrupt(f.Dir, 0, "the journal is missing")
	}
	if err != nil {
		return nil, fmt.Errorf("list %s: %w", f.Dir, files.Unreadable(err))
	}
	all := make([]File, 0, len(numbers))
	for _, n := range numbers {
		one := File{Path: f.path(FileName(n))}
		if one.Header, err = f.header(one.Path, n); err != nil {
			return nil, err
		}
		all = append(all, one)
	}
	return all, nil
}

func (f *Directory) path(name string) string { return f.FS.PathJoin(f.Dir, name) }

func (f *Directory) numbers() (numbers []uint64, err error) {
	names, err := f.FS.List(f.Dir)
	for _, name := range names {
		if n, ok := parseName(name); ok {
			numbers = append(numbers, n)
		}
	}
	slices.Sort(numbers)
	return numbers, err
}

func (f *Directory) header(path string, number uint64) (Header, error) {
	b, err := files.Read(f.FS, path, FirstFrame)
	if err != nil {
		return Header{}, err
	}
	h, version, ok := decodeHeader(b)
	switch {
	case !ok:
		return h, files.Corrupt(path, 0, "bad file header")
	case version > formatVersion:
		return h, fmt.Errorf("%w: %s has journal version %d, but this binary supports up to %d: use a newer quern", files.ErrNewer, path, version, formatVersion)
	case h.Number != number:
		return h, files.Corrupt(path, 0, "file number %d in the header does not match the file name", h.Number)
	case h.Cluster != f.Cluster:
		return h, files.Corrupt(path, 0, "the file belongs to cluster %x, but the directory belongs to %x", h.Cluster, f.Cluster)
	}
	return h, nil
}

// Frames calls the callback for each intact frame in data, which must be the whole content of the
// file. The callback also receives the offset at which the frame starts. The argument named
// "until" is the first sequence number of the next file, or 0 for the last file.
//
// Frames returns the sequence number and the offset that follow the last intact frame. Frames
// fails with the callback's error, or with ErrCorrupt for any damage that a power failure cannot
// explain.
func (f *Directory) Frames(file File, data []byte, until uint64, frame func(seq uint64, off int64, payload []byte) error) (uint64, int64, error) {
	if len(data) < FirstFrame {
		return 0, 0, files.Corrupt(file.Path, int64(len(data)), "the file ends within its header")
	}
	seq, off := file.First, int64(FirstFrame)
	for until == 0 || seq < until {
		payload, ok := nextFrame(data[off:], seq, file.Salt)
		if !ok {
			break
		}
		if err := frame(seq, off, payload); err != nil {
			return 0, 0, err
		}
		off += int64(HeaderSize + len(payload))
		seq++
	}
	return seq, off, f.checkEnd(file, data, seq, off, until)
}

// checkEnd distinguishes a torn append from corruption. Only the last append to the last file can
// be torn, because each append was synced before the next append began, and only if it is beyond the
// recorded end.
func (f *Directory) checkEnd(file File, data []byte, seq uint64, off int64, until uint64) error {
	if f.Lenient() {
		return nil
	}
	if until != 0 {
		if seq != until {
			return files.Corrupt(file.Path, off, "bad frame %d, and the next file begins with frame %d", seq, until)
		}
		return nil
	}
	if later := laterFrame(data[off:], seq, file.Salt); later >= 0 {
		return files.Corrupt(file.Path, off, "bad frame %d, followed by a later frame at offset %d", seq, off+int64(later))
	}
	return f.checkReached(file, seq, off)
}

// Drop deletes the files whose numbers are below the given number, but may keep one of those files
// as the spare file. A file that cannot be deleted now is deleted by a later call.
func (f *Directory) Drop(number uint64) {
	numbers, err := f.numbers()
	if err != nil {
		return
	}
	for _, n := range numbers {
		if n < number {
			f.drop(n)
		}
	}
}

// drop turns a file into the spare file or deletes the file. The spare file may be reused only
// after the rename is durable. If the rename were not durable, then after a power failure, the old
// name could refer to the new file's content.
func (f *Directory) drop(number uint64) {
	path := f.path(FileName(number))
	if first := f.firstReusable.Load(); first == 0 || number < first || !f.spare.CompareAndSwap(spareNone, spareBusy) {
		_ = f.FS.Remove(path)
		return
	}
	state := uint32(spareNone)
	if f.FS.Rename(path, f.path(spareName)) != nil {
		_ = f.FS.Remove(path)
	} else if atomicfile.SyncDir(f.FS, f.Dir) == nil {
		state = spareReady
	}
	f.spare.Store(state)
}

// DropSpare deletes any spare file, including one that an earlier process left behind. It does nothing while
// another goroutine renames that file.
func (f *Directory) DropSpare() {
	if f.lockSpare() {
		_ = f.FS.Remove(f.path(spareName))
		f.spare.Store(spareNone)
	}
}

// lockSpare sets the state spareBusy, and reports whether it was not set before.
func (f *Directory) lockSpare() bool {
	return f.spare.CompareAndSwap(spareReady, spareBusy) || f.spare.CompareAndSwap(spareNone, spareBusy)
}

// Erase is like Drop, but also deletes the spare file, and returns an error unless the files are gone for good.
func (f *Directory) Erase(number uint64) error {
	f.Drop(number)
	numbers, err := f.numbers()
	if err != nil {
		return err
	}
	if len(numbers) > 0 && numbers[0] < number {
		return fmt.Errorf("cannot delete %s", f.path(FileName(numbers[0])))
	}
	again := time.NewTicker(time.Millisecond)
	defer again.Stop()
	for !f.lockSpare() {
		<-again.C // another goroutine is renaming the file
	}
	defer f.spare.Store(spareNone)
	return errors.Join(files.RemoveIfThere(f.FS, f.path(spareName)), atomicfile.SyncDir(f.FS, f.Dir))
}
