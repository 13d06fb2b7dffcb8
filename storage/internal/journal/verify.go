package journal

import (
	"bytes"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/storage/internal/files"
)

// LastNumber returns the highest number of a file, whatever its content, or 0 if there is none.
func (f *Directory) LastNumber() (uint64, error) {
	numbers, err := f.numbers()
	if len(numbers) == 0 {
		return 0, err
	}
	return numbers[len(numbers)-1], err
}

// Verify reads the header of a file and its frames before next, which must have been synced. Frames may be
// appended meanwhile. It returns ErrCorrupt or a file system error.
func Verify(fs vfs.FS, file File, next uint64) error {
	header, err := files.Read(fs, file.Path, FirstFrame)
	if err != nil {
		return err
	}
	if !bytes.Equal(header, file.Encode()) {
		return files.Corrupt(file.Path, 0, "bad file header")
	}
	r, err := (&Directory{FS: fs}).Read(file, FirstFrame, file.First)
	if err != nil {
		return err
	}
	defer r.Close()
	for range next - file.First {
		if _, err := r.Next(); err != nil {
			return err
		}
	}
	return nil
}
