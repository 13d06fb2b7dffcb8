//go:build !linux

package files

func evict(uintptr, int64, int64) {}
