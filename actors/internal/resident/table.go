package resident

import (
	"hash/maphash"
	"sync/atomic"
	"unsafe"
)

// Item is a pointer to a value whose key does not change.
type Item[T any] interface {
	*T
	Key() string
}

// Table is a set of items with different keys. The zero value is empty. A table has one owner, but
// any goroutine may call Slots, Start and Guess. A Table is a single pointer, which may be prefetched.
type Table[T any, P Item[T]] struct {
	array atomic.Pointer[array[T]] // nil or replaced as a whole
}

// Invariant: the number of slots is a power of two, and at least a quarter of them are free. No slot
// is free between an item and the slot that its hash selects.
type array[T any] struct {
	slots []slot[T]
	used  int
}

type slot[T any] struct {
	item *T // nil if the slot is free
	hash uint64
}

// minSlots fill one cache line.
const minSlots = 4

// seed is random, so that callers cannot choose keys that collide.
var seed = maphash.MakeSeed()

// Hash returns the hash of a key, which is the same for all tables of a process.
func Hash(key string) uint64 { return maphash.Comparable(seed, key) }

func (a *array[T]) at(i uint64) *slot[T] { return &a.slots[i&uint64(len(a.slots)-1)] }

// Len returns the number of items.
func (t *Table[T, P]) Len() int {
	if a := t.array.Load(); a != nil {
		return a.used
	}
	return 0
}

// Get returns the item with the given key, or nil.
func (t *Table[T, P]) Get(key string) *T {
	if t.Len() == 0 {
		return nil
	}
	return t.Find(key, Hash(key))
}

// Find is like Get for a key whose hash is known.
func (t *Table[T, P]) Find(key string, hash uint64) *T {
	a := t.array.Load()
	if a == nil {
		return nil
	}
	for i := hash; ; i++ {
		if s := a.at(i); s.item == nil || (s.hash == hash && P(s.item).Key() == key) {
			return s.item
		}
	}
}

// Add adds an item whose key is not in the table.
func (t *Table[T, P]) Add(item *T) {
	a := t.array.Load()
	if a == nil || 4*a.used >= 3*len(a.slots) {
		a = a.grown()
		t.array.Store(a)
	}
	a.add(slot[T]{item, Hash(P(item).Key())})
}

func (a *array[T]) add(s slot[T]) {
	i := s.hash
	for a.at(i).item != nil {
		i++
	}
	*a.at(i) = s
	a.used++
}

// grown returns a larger copy of a, which may be nil.
func (a *array[T]) grown() *array[T] {
	if a == nil {
		return &array[T]{slots: make([]slot[T], minSlots)}
	}
	larger := &array[T]{slots: make([]slot[T], 2*len(a.slots))}
	for _, s := range a.slots {
		if s.item != nil {
			larger.add(s)
		}
	}
	return larger
}

// Delete removes an item, if it is in the table. A table that has grown frees its memory once it
// is empty.
func (t *Table[T, P]) Delete(item *T) {
	a := t.array.Load()
	if a == nil {
		return
	}
	gap := Hash(P(item).Key())
	for ; a.at(gap).item != item; gap++ {
		if a.at(gap).item == nil {
			return
		}
	}
	for i := gap + 1; a.at(i).item != nil; i++ {
		if displaced := (i - a.at(i).hash) & uint64(len(a.slots)-1); displaced >= i-gap {
			*a.at(gap) = *a.at(i)
			gap = i
		}
	}
	*a.at(gap) = slot[T]{}
	a.used--
	if a.used == 0 && len(a.slots) > minSlots {
		t.Clear()
	}
}

// Clear removes all items.
func (t *Table[T, P]) Clear() { t.array.Store(nil) }

// All yields the items in no particular order. No item may be deleted meanwhile.
func (t *Table[T, P]) All(yield func(*T) bool) {
	if a := t.array.Load(); a != nil {
		for _, s := range a.slots {
			if s.item != nil && !yield(s.item) {
				return
			}
		}
	}
}

// Slots returns the number of slots.
func (t *Table[T, P]) Slots() int {
	if a := t.array.Load(); a != nil {
		return len(a.slots)
	}
	return 0
}

// Start returns the address at which the search for a hash starts, or nil.
func (t *Table[T, P]) Start(hash uint64) unsafe.Pointer {
	if a := t.array.Load(); a != nil {
		return unsafe.Pointer(a.at(hash))
	}
	return nil
}

// Guess returns an item that probably has the given hash, or nil. The result is only good for
// prefetching; see package prefetch.
//
//go:norace
func (t *Table[T, P]) Guess(hash uint64) *T {
	const probes = 8
	if a := t.array.Load(); a != nil {
		for i := range uint64(probes) {
			if s := a.at(hash + i); s.hash == hash {
				return s.item
			}
		}
	}
	return nil
}
