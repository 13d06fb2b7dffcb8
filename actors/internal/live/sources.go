package live

import (
	"bytes"
	"slices"
	"sync/atomic"

	scan "github.com/quern-io/quern/actors/internal/query"
	"github.com/quern-io/quern/actors/internal/record"
)

// sourceBytes estimates the memory of a source, apart from its ID and the contents of its window.
const sourceBytes = 2 << 10

// sourceID identifies a source. Exactly one field is set.
type sourceID struct {
	request string // the method and the encoded request of a page or a total
	grain   string // the key of the record of a state
	room    roomKey
}

// source is something that watched query methods have read: a window, a grain, or the watchers of a method.
type source struct {
	id     sourceID
	kind   string       // the stored name; empty for watchers
	shard  uint32       // of a grain
	window *scan.Window // nil unless id.request is set
	// version rises whenever the result may have changed.
	version atomic.Uint64

	// reading is the lock of the window and of the fields below. Such locks are taken in the order of their numbers.
	reading chan struct{}
	number  uint64
	// began and ended are readings of Queries.clock around the latest refresh. began is 0 unless that has succeeded.
	began, ended uint64
	isolated     bool // as in scan.Refreshed

	// Queries.mu guards these. Invariant: a source is in Queries.sources exactly while it has readers.
	readers map[*reader]bool
	bytes   int
	// wokenIn is the number of a wake-up that includes all readers, counting from 1, or 0.
	wokenIn uint64
}

// watchedKind counts the sources of a kind.
type watchedKind struct {
	sources int
	since   uint64 // Queries.clock when this node began to ask for the kind's notices
}

// prefix returns the bytes with which all keys in the range of a window begin.
func (s *source) prefix() string {
	from, to := s.window.From, s.window.To
	n := 0
	for n < min(len(from), len(to)) && from[n] == to[n] {
		n++
	}
	return string(from[:n])
}

// addSource makes a source get notices. The caller must hold qs.mu, and add a reader.
func (qs *Queries) addSource(s *source) {
	s.readers = make(map[*reader]bool)
	qs.sources[s.id] = s
	qs.resize(s, 0)
	if s.kind != "" {
		if qs.kinds[s.kind] == nil {
			qs.kinds[s.kind] = &watchedKind{since: qs.clock.Add(1)}
		}
		qs.kinds[s.kind].sources++
	}
	if s.window != nil {
		prefix := s.prefix()
		s.reading = make(chan struct{}, 1)
		s.number = qs.clock.Add(1)
		qs.windows[prefix] = append(qs.windows[prefix], s)
		qs.prefixLengths[len(prefix)]++
	}
}

// removeSource reverses addSource.
func (qs *Queries) removeSource(s *source) {
	delete(qs.sources, s.id)
	qs.bytes -= int64(s.bytes)
	if of := qs.kinds[s.kind]; of != nil {
		of.sources--
		if of.sources == 0 {
			delete(qs.kinds, s.kind)
		}
	}
	if s.window == nil {
		return
	}
	prefix := s.prefix()
	qs.windows[prefix] = slices.DeleteFunc(qs.windows[prefix], func(other *source) bool { return other == s })
	if len(qs.windows[prefix]) == 0 {
		delete(qs.windows, prefix)
	}
	qs.prefixLengths[len(prefix)]--
	if qs.prefixLengths[len(prefix)] == 0 {
		delete(qs.prefixLengths, len(prefix))
	}
}

// resize notes the size of a source's contents. qs.mu must be held.
func (qs *Queries) resize(s *source, contents int) {
	size := sourceBytes + 4*len(s.id.request) + len(s.id.grain) + contents
	if qs.sources[s.id] == s {
		qs.bytes += int64(size - s.bytes)
		s.bytes = size
	}
}

// route passes a notice to the sources that it concerns. Its cost does not depend on the number of windows with other
// prefixes. qs.mu must be held.
func (qs *Queries) route(n notice) {
	if n.key[0] == record.TableState {
		qs.touch(qs.sources[sourceID{grain: string(n.key)}])
	}
	for length := range qs.prefixLengths {
		if length > len(n.key) {
			continue
		}
		for _, s := range qs.windows[string(n.key[:length])] {
			inRange := bytes.Compare(s.window.From, n.key) <= 0 && bytes.Compare(n.key, s.window.To) < 0
			if inRange && s.window.Notice(n.shard, n.key, n.moved) {
				qs.wakeReaders(s)
			}
		}
	}
}

// touch notes a change of a source that has no window. s may be nil. qs.mu must be held.
func (qs *Queries) touch(s *source) {
	if s != nil {
		s.version.Add(1)
		qs.wakeReaders(s)
	}
}

const anyKind = ""

// reset notes that anything of a kind may have changed in some shards, and passes the affected sources to stale. qs.mu
// must be held.
func (qs *Queries) reset(shards []uint32, kind string, stale func(*source)) {
	if len(shards) == 0 {
		return
	}
	for _, s := range qs.sources {
		switch {
		case kind != anyKind && kind != s.kind:
		case s.window != nil && s.window.Reset(shards):
			stale(s)
		case s.id.grain != "" && slices.Contains(shards, s.shard):
			s.version.Add(1)
			stale(s)
		}
	}
}
