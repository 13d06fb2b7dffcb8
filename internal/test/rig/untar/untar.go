// Package untar extracts the archives in which tests keep recorded directories.
package untar

import (
	"archive/tar"
	"compress/gzip"
	"errors"
	"io"
	"os"
	"path/filepath"
	"testing"
)

// Dir extracts a gzipped archive of directories and regular files, and returns the temporary directory
// that holds them.
func Dir(tb testing.TB, archive string) string {
	tb.Helper()
	dir := tb.TempDir()
	if err := extract(archive, dir); err != nil {
		tb.Fatalf("extract %s: %v", archive, err)
	}
	return dir
}

func extract(archive, dir string) error {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	defer root.Close()
	file, err := os.Open(archive)
	if err != nil {
		return err
	}
	defer file.Close()
	unzipped, err := gzip.NewReader(file)
	if err != nil {
		return err
	}
	for entries := tar.NewReader(unzipped); ; {
		entry, err := entries.Next()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		var content []byte
		if entry.FileInfo().IsDir() {
			err = root.MkdirAll(filepath.Clean(entry.Name), 0o700)
		} else if content, err = io.ReadAll(entries); err == nil {
			err = root.WriteFile(entry.Name, content, 0o600)
		}
		if err != nil {
			return err
		}
	}
}
