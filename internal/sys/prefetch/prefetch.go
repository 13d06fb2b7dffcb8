// Package prefetch brings memory into the processor's cache before it is needed.
//
// Another goroutine may own the memory. Each load reads at most one machine word, for which the Go
// memory model guarantees a value that was really written. That value may be stale, so it must be
// used only for further prefetching. The race detector does not see these loads.
package prefetch

import "unsafe"

// Pointer returns a recent value of the pointer at p, or the array of the slice or string at p.
//
//go:norace
func Pointer(p unsafe.Pointer) unsafe.Pointer { return *(*unsafe.Pointer)(p) }

// Boxed is like Pointer for an interface that holds a pointer or is nil.
func Boxed(p unsafe.Pointer) unsafe.Pointer { return Pointer(unsafe.Add(p, unsafe.Sizeof(p))) }

// Follow replaces each address of a struct, unless it is nil, by the [Pointer] at an offset in that
// struct. The loads do not depend on each other, so the processor overlaps them.
func Follow(structs []unsafe.Pointer, offset uintptr) {
	for i, p := range structs {
		if p != nil {
			structs[i] = Pointer(unsafe.Add(p, offset))
		}
	}
}
