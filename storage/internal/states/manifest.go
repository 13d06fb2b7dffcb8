package states

import (
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/record"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// ReadManifest returns the tables of each level according to the MANIFEST in dir, whether or not they exist. It
// changes no file. With an error, it may also return the tables according to the intact part of the MANIFEST.
func ReadManifest(fs vfs.FS, dir string) ([][]pebble.TableInfo, error) {
	found, err := pebble.Peek(dir, fs)
	if err != nil {
		return nil, err
	}
	if !found.Exists {
		return nil, errors.New("no marker names the current MANIFEST")
	}
	levels, err := listedTables(fs, dir)
	if err := errors.Join(err, checkRecords(fs, found.ManifestFilename)); err != nil {
		return levels, fmt.Errorf("%s: %w", found.ManifestFilename, err)
	}
	return levels, nil
}

func listedTables(fs vfs.FS, dir string) ([][]pebble.TableInfo, error) {
	o := readOnlyOptions(manifestFS{fs})
	o.DisableConsistencyCheck = true
	return isolated(func() ([][]pebble.TableInfo, error) {
		db, err := pebble.Open(dir, o)
		if err != nil {
			return nil, err
		}
		defer db.Close()
		version := db.DebugCurrentVersion() // SSTables fails if a table is missing
		levels := make([][]pebble.TableInfo, len(version.Levels))
		for i := range levels {
			for t := range version.Levels[i].All() {
				levels[i] = append(levels[i], t.TableInfo())
			}
		}
		return levels, nil
	})
}

// checkRecords fails if a MANIFEST has a bad record, which Pebble takes for its end.
func checkRecords(fs vfs.FS, path string) error {
	file, err := fs.Open(path)
	if err != nil {
		return err
	}
	defer file.Close()
	for records := record.NewReader(file, 0); ; {
		one, err := records.Next()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err == nil {
			_, err = io.Copy(io.Discard, one)
		}
		if err != nil {
			return err
		}
	}
}

// manifestFS lets Pebble read a MANIFEST without a lock file, and whatever has happened to the unneeded files.
type manifestFS struct{ vfs.FS }

func (manifestFS) Lock(string) (io.Closer, error) { return io.NopCloser(nil), nil }

func (f manifestFS) List(dir string) ([]string, error) {
	names, err := f.FS.List(dir)
	return slices.DeleteFunc(names, unneeded), err
}
