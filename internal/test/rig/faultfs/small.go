package faultfs

import (
	"sync/atomic"
	"syscall"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// SmallDisk is an in-memory file system of a limited size. It reports its free space, and a write fails with
// ENOSPC if none is left. The last write that succeeds may exceed the size. Each write visits all files.
type SmallDisk struct {
	vfs.FS

	files *vfs.MemFS
	size  int64
	taken atomic.Int64 // by another program
}

// NewSmallDisk returns an empty disk of the given size in bytes.
func NewSmallDisk(size int64) *SmallDisk {
	d := &SmallDisk{files: vfs.NewMem(), size: size}
	d.FS = Wrap(d.files, func(op, _ string) error {
		if (op == "write" || op == "allocate") && d.free() <= 0 {
			return syscall.ENOSPC
		}
		return nil
	})
	return d
}

// Fill lets another program take all space that is free.
func (d *SmallDisk) Fill() { d.Leave(0) }

// Leave is like Fill, but leaves the given number of bytes.
func (d *SmallDisk) Leave(bytes int64) { d.taken.Add(max(0, d.free()-bytes)) }

func (d *SmallDisk) free() int64 { return d.size - d.taken.Load() - d.used("/") }

func (d *SmallDisk) used(path string) (bytes int64) {
	info, err := d.files.Stat(path)
	if err != nil { // the file has just been deleted
		return 0
	}
	if !info.IsDir() {
		return info.Size()
	}
	names, _ := d.files.List(path)
	for _, name := range names {
		bytes += d.used(d.PathJoin(path, name))
	}
	return bytes
}

// GetDiskUsage implements vfs.FS.
func (d *SmallDisk) GetDiskUsage(string) (vfs.DiskUsage, error) {
	free := max(0, d.free())
	return vfs.DiskUsage{AvailBytes: uint64(free), TotalBytes: uint64(d.size), UsedBytes: uint64(d.size - free)}, nil
}

// OpenReadWrite implements vfs.FS. Only the files that it returns take space for Preallocate.
func (d *SmallDisk) OpenReadWrite(name string, c vfs.DiskWriteCategory, opts ...vfs.OpenOption) (vfs.File, error) {
	f, err := d.FS.OpenReadWrite(name, c, opts...)
	if err != nil {
		return nil, err
	}
	return allocating{f}, nil
}

// allocating is a file that Preallocate extends.
type allocating struct{ vfs.File }

func (f allocating) Preallocate(offset, length int64) error {
	info, err := f.Stat()
	if err != nil || info.Size() >= offset+length {
		return err
	}
	_, err = f.WriteAt([]byte{0}, offset+length-1)
	return err
}
