// Package atomicfile replaces files so that a reader or a crash finds either the old content or all of the new.
//
// The content goes to a temporary file in the same directory, which is synced and then renamed. The directory is
// synced last. Callers name the temporary file, because some must recognize one that a crash has left.
package atomicfile

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
)

// File is an open file or directory.
type File interface {
	io.WriteCloser
	Sync() error
}

// FS is a subset of Pebble's vfs.FS. The type parameters stand for Pebble's types, which a client must not link.
type FS[F File, Category ~string] interface {
	Create(name string, category Category) (F, error)
	OpenDir(name string) (F, error)
	Rename(from, to string) error
	Remove(name string) error
	PathDir(path string) string
}

// Write replaces the file at path, by way of the file temp. If Write returns nil, the content is durable.
// Otherwise the file has either the old or the new content.
func Write[F File, C ~string](fsys FS[F, C], path, temp string, content io.Reader) error {
	f, err := fsys.Create(temp, "unspecified")
	if err != nil {
		return err
	}
	fill := func(f F) error {
		_, err := io.Copy(f, content)
		return err
	}
	if err := publish(f, fill, func() error { return fsys.Rename(temp, path) }); err != nil {
		_ = fsys.Remove(temp) // the first error is the one to report
		return err
	}
	return SyncDir(fsys, fsys.PathDir(path))
}

// publish fills, syncs and closes a temporary file. It calls rename only if all of that has succeeded.
func publish[F File](temp F, fill func(F) error, rename func() error) error {
	err := fill(temp)
	if err == nil {
		err = temp.Sync()
	}
	if err := errors.Join(err, temp.Close()); err != nil {
		return err
	}
	return rename()
}

// SyncDir makes the names in dir durable.
func SyncDir[F File, C ~string](fsys FS[F, C], dir string) error {
	d, err := fsys.OpenDir(dir)
	if err != nil {
		return fmt.Errorf("open directory %s: %w", dir, err)
	}
	if err := d.Sync(); err != nil {
		return errors.Join(fmt.Errorf("sync directory %s: %w", dir, err), d.Close())
	}
	return d.Close()
}

// Local describes a file that does not belong to a store, in the operating system's file system.
type Local struct {
	Path string
	// Temp is the path of the temporary file. By default it is a new one that ends in ".part".
	Temp string
	Perm fs.FileMode // before the umask
	// Exclusive makes a write fail with fs.ErrExist if Path exists.
	Exclusive bool
}

// Write replaces the file with whatever fill writes, unless fill fails. It syncs the directory only if that is
// possible, which it is not on Windows, or if the user may not list the directory.
func (l Local) Write(fill func(*os.File) error) error {
	temp, flag := l.Temp, os.O_TRUNC
	if temp == "" {
		temp, flag = fmt.Sprintf("%s.%.10s.part", l.Path, rand.Text()), os.O_EXCL
	}
	f, err := os.OpenFile(temp, os.O_WRONLY|os.O_CREATE|flag, l.Perm)
	if err != nil {
		return err
	}
	rename := os.Rename
	if l.Exclusive {
		rename = os.Link // which fails if the file exists
	}
	err = publish(f, fill, func() error { return rename(temp, l.Path) })
	if err != nil || l.Exclusive {
		_ = os.Remove(temp) // a file that remains does not change the outcome
	}
	if err != nil {
		return err
	}
	if dir, err := os.Open(filepath.Dir(l.Path)); err == nil {
		_ = dir.Sync()
		_ = dir.Close()
	}
	return nil
}

// WriteBytes is like [Local.Write] for content that is in memory.
func (l Local) WriteBytes(content []byte) error {
	return l.Write(func(f *os.File) error {
		_, err := f.Write(content)
		return err
	})
}
