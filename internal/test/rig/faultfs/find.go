package faultfs

import (
	"bytes"
	"errors"
	"io"
	"os"
	"strings"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// Find returns the files below a path that contain the text. It also decodes Pebble's tables, which are
// compressed, and then includes their deleted keys. It skips files that disappear meanwhile.
func Find(fs vfs.FS, path, text string) (found []string, err error) {
	info, err := fs.Stat(path)
	if err != nil {
		return nil, unlessGone(err)
	}
	if info.IsDir() {
		names, err := fs.List(path)
		for _, name := range names {
			more, failed := Find(fs, fs.PathJoin(path, name), text)
			found, err = append(found, more...), errors.Join(err, failed)
		}
		return found, err
	}
	f, err := fs.Open(path)
	if err != nil {
		return nil, unlessGone(err)
	}
	content, err := io.ReadAll(f)
	if err = errors.Join(err, f.Close()); err == nil && strings.HasSuffix(path, ".sst") && bytes.HasSuffix(content, []byte(tableMagic)) {
		content, err = appendRecords(bytes.Clone(content), content)
	}
	if bytes.Contains(content, []byte(text)) {
		found = []string{path}
	}
	return found, err
}

// tableMagic ends a table that has been written completely.
const tableMagic = "\xf0\x9f\xaa\xb3\xf0\x9f\xaa\xb3"

func unlessGone(err error) error {
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	return err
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
