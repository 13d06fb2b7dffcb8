package backup

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/internal/sys/atomicfile"
	"github.com/quern-io/quern/storage/internal/files"
)

// sourceFile is the file of a data directory that holds the store's Options.Source.
const sourceFile = "backup.source"

// SourceOf returns Options.Source for the embedded store in a data directory. The value is random,
// and is created by the first call. Backups do not contain the file that holds it, so a restored
// store gets a new value. The store must be open, and calls for one store must not overlap.
func SourceOf(fsys vfs.FS, data string) (string, error) {
	path := fsys.PathJoin(data, sourceFile)
	content, err := files.Read(fsys, path, 64)
	if source := strings.TrimSpace(string(content)); err == nil && source != "" {
		return source, nil
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return "", fmt.Errorf("backup: %w", err)
	}
	source := rand.Text()
	if err := atomicfile.Write(fsys, path, path+".new", strings.NewReader(source+"\n")); err != nil {
		return "", fmt.Errorf("backup: %w", err)
	}
	return source, nil
}
