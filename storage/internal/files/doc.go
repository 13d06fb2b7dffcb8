// Package files provides file system helpers for stores.
//
// The package provides sync functions with descriptive errors, file wrappers that skip syncs, file locks, a
// monitor of free space, and a fence that stops a failed part of a store from modifying the disk.
package files
