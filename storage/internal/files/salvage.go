package files

import (
	"errors"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// pageBytes is the least that a bad sector makes unreadable.
const pageBytes = 4 << 10

// Salvage returns the content of a file with zeros in place of its unreadable parts, and the size of those parts.
func Salvage(fs vfs.FS, path string) (content []byte, unreadable int, err error) {
	f, err := fs.Open(path)
	if err != nil {
		return nil, 0, err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return nil, 0, err
	}
	content = make([]byte, info.Size())
	for at := 0; at < len(content); at += pageBytes {
		page := content[at:min(at+pageBytes, len(content))]
		switch n, err := f.ReadAt(page, int64(at)); {
		case n == len(page):
		case errors.Is(Unreadable(err), ErrCorrupt):
			clear(page)
			unreadable += len(page)
		default:
			return nil, 0, err
		}
	}
	return content, unreadable, nil
}
