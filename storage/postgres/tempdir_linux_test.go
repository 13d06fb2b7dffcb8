package postgres_test

import "golang.org/x/sys/unix"

// memoryDir returns a directory in memory that has room for many servers and may hold their programs, or "".
func memoryDir() string {
	const dir, room = "/dev/shm", 4 << 30
	var fs unix.Statfs_t
	if unix.Statfs(dir, &fs) != nil || fs.Flags&(unix.ST_NOEXEC|unix.ST_RDONLY) != 0 || fs.Bavail*uint64(fs.Bsize) < room {
		return ""
	}
	return dir
}
