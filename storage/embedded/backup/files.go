package backup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/cespare/xxhash/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/internal/sys/atomicfile"
)

// chunk is the number of bytes read or written at a time.
const chunk = 256 << 10

// transfer is like [receive] for the content of a file.
func transfer(ctx context.Context, fsys vfs.FS, from, to string, each func(n int64)) (sum uint64, err error) {
	in, err := fsys.Open(from, vfs.SequentialReadsOption)
	if err != nil {
		return 0, err
	}
	defer in.Close()
	return receive(ctx, in, fsys, to, each)
}

// receive reads its input and returns the xxh64 of the content. If the destination path is not
// empty, receive also copies the content to that path and syncs the copy. After every chunk,
// receive calls the callback, which may block to slow the transfer down.
func receive(ctx context.Context, in io.Reader, fsys vfs.FS, to string, each func(n int64)) (sum uint64, err error) {
	var out vfs.File
	if to != "" {
		if out, err = fsys.Create(to, vfs.WriteCategoryUnspecified); err != nil {
			return 0, err
		}
		// Sync repeatedly while copying. Otherwise the final sync would write everything at once
		// and stall other syncs on the disk.
		out = vfs.NewSyncingFile(out, vfs.SyncingFileOptions{BytesPerSync: chunk})
		defer func() { err = errors.Join(err, out.Close()) }()
	}
	hash, buf := xxhash.New(), make([]byte, chunk)
	for {
		if err := ctx.Err(); err != nil {
			return 0, err
		}
		n, err := readChunk(in, buf)
		_, _ = hash.Write(buf[:n])
		if out != nil && n > 0 {
			if _, err := out.Write(buf[:n]); err != nil {
				return 0, err
			}
		}
		each(int64(n))
		switch {
		case errors.Is(err, io.EOF):
			if out != nil {
				return hash.Sum64(), out.Sync()
			}
			return hash.Sum64(), nil
		case err != nil:
			return 0, err
		}
	}
}

// readChunk reads until buf is full or the reader fails. Unlike io.ReadFull, it does not report the
// end of the input with the same error as a broken download.
func readChunk(in io.Reader, buf []byte) (n int, err error) {
	for n < len(buf) && err == nil {
		var more int
		more, err = in.Read(buf[n:])
		n += more
	}
	return n, err
}

// subdirs are the subdirectories of a data directory.
var subdirs = []string{"journal", "states"}

func pathAt(fsys vfs.FS, dir, name string) string {
	return fsys.PathJoin(append([]string{dir}, strings.Split(name, "/")...)...)
}

// clearSubdirs creates the subdirectories of a data directory and removes from those
// subdirectories every file that the given map does not list.
func clearSubdirs(fsys vfs.FS, dir string, kept map[string]bool) error {
	for _, subdir := range subdirs {
		path := fsys.PathJoin(dir, subdir)
		if err := fsys.MkdirAll(path, 0o750); err != nil {
			return fmt.Errorf("backup: %w", err)
		}
		names, err := fsys.List(path)
		if err != nil {
			return fmt.Errorf("backup: %w", err)
		}
		for _, name := range names {
			if kept[subdir+"/"+name] {
				continue
			}
			if err := fsys.RemoveAll(fsys.PathJoin(path, name)); err != nil {
				return fmt.Errorf("backup: %w", err)
			}
		}
	}
	return nil
}

// syncSubdirs syncs a data directory and its subdirectories, which makes the names of all files
// durable.
func syncSubdirs(fsys vfs.FS, dir string) error {
	for _, subdir := range subdirs {
		if err := atomicfile.SyncDir(fsys, fsys.PathJoin(dir, subdir)); err != nil {
			return err
		}
	}
	return atomicfile.SyncDir(fsys, dir)
}
