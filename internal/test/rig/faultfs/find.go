package faultfs

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// Find gives up after searching maxSearches times, with a pause after each search.
const (
	maxSearches = 10_000
	searchPause = time.Millisecond
)

// errUnsettled means that a search may have missed the text, because the files were changing.
var errUnsettled = errors.New("the files are changing")

// Find returns the files below a directory that contain the text. It also decodes Pebble's tables, which
// are compressed, and then includes their deleted keys.
//
// A store moves data between its files in the background, where one search could miss it. Find therefore
// repeats the search until no file has appeared or disappeared meanwhile, and all tables are complete.
// It returns the files that any of the searches has found.
func Find(fs vfs.FS, dir, text string) (found []string, err error) {
	pause := time.NewTicker(searchPause)
	defer pause.Stop()
	for range maxSearches {
		var more []string
		more, err = search(fs, dir, []byte(text))
		found = append(found, more...)
		if !errors.Is(err, errUnsettled) && !errors.Is(err, os.ErrNotExist) {
			break
		}
		<-pause.C
	}
	slices.Sort(found)
	return slices.Compact(found), err
}

// search searches the files once. It returns the files that it has found, even with an error.
func search(fs vfs.FS, dir string, text []byte) (found []string, err error) {
	before, err := listFiles(fs, dir)
	if err != nil {
		return nil, err
	}
	for _, path := range before {
		content, err := readDecoded(fs, path)
		if err != nil {
			return found, err
		}
		if bytes.Contains(content, text) {
			found = append(found, path)
		}
	}
	after, err := listFiles(fs, dir)
	if err == nil && !slices.Equal(before, after) {
		err = errUnsettled
	}
	return found, err
}

// listFiles returns the paths of all files below a path, in order.
func listFiles(fs vfs.FS, path string) (files []string, err error) {
	info, err := fs.Stat(path)
	if err != nil {
		return nil, err
	}
	if !info.IsDir() {
		return []string{path}, nil
	}
	names, err := fs.List(path)
	if err != nil {
		return nil, err
	}
	slices.Sort(names)
	for _, name := range names {
		more, err := listFiles(fs, fs.PathJoin(path, name))
		if err != nil {
			return nil, err
		}
		files = append(files, more...)
	}
	return files, nil
}

// tableMagic ends a table that has been written completely.
const tableMagic = "\xf0\x9f\xaa\xb3\xf0\x9f\xaa\xb3"

// readDecoded returns the content of a file, followed by its keys and values if it is a table.
func readDecoded(fs vfs.FS, path string) ([]byte, error) {
	f, err := fs.Open(path)
	if err != nil {
		return nil, err
	}
	content, err := io.ReadAll(f)
	err = errors.Join(err, f.Close())
	if err != nil || !strings.HasSuffix(path, ".sst") {
		return content, err
	}
	if !bytes.HasSuffix(content, []byte(tableMagic)) {
		return nil, fmt.Errorf("%w: the table %s is incomplete", errUnsettled, path)
	}
	return appendRecords(bytes.Clone(content), content)
}

func appendRecords(b, table []byte) (_ []byte, err error) {
	o := new(pebble.Options)
	o.EnsureDefaults()
	r, err := sstable.NewMemReader(table, o.MakeReaderOptions())
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, r.Close()) }()
	it, err := r.NewIter(sstable.NoTransforms, nil, nil, sstable.AssertNoBlobHandles)
	if err != nil {
		return nil, err
	}
	for kv := it.First(); kv != nil && err == nil; kv = it.Next() {
		var value []byte
		value, _, err = kv.Value(nil)
		b = append(append(b, kv.K.UserKey...), value...)
	}
	return b, errors.Join(err, it.Close())
}
