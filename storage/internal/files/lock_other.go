//go:build !(linux || darwin || freebsd)

package files

import (
	"io"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// Lock calls fsys.Lock. On Windows, that lock belongs to the open file.
func Lock(fsys vfs.FS, path string) (io.Closer, error) { return fsys.Lock(path) }
