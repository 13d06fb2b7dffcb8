package callinfo

import (
	"slices"
	"sync"
)

// Reads holds the names of the collections that a handler has used. It is safe for concurrent use.
type Reads struct {
	mu    sync.Mutex
	names []string
}

// Names returns the names so far.
func (r *Reads) Names() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.names)
}

func (r *Reads) add(name string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !slices.Contains(r.names, name) {
		r.names = append(r.names, name)
	}
}

// Reading returns a copy of i whose NoteRead method adds to r.
func (i *Info) Reading(r *Reads) *Info {
	c := i.Copy()
	c.reads = r
	return &c
}

// NoteRead records that a handler has used a collection of its grain, so its reply may depend on that collection.
func (i *Info) NoteRead(collection string) {
	if i != nil && i.reads != nil {
		i.reads.add(collection)
	}
}
