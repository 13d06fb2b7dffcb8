package live

import (
	"bytes"
	"slices"
)

// maxBases limits the bases that a topic keeps for queries without polls.
const maxBases = 16

// A basis describes what a reply was computed from. It is immutable.
type basis struct {
	version     uint64 // of the topic, before the read started
	collections []string
	digest      []byte // of the reply
}

// changes holds the versions at which the parts of a topic's grain have last changed.
type changes struct {
	whole       uint64 // the state, or anything else on which all replies depend
	collections map[string]uint64
}

func (c *changes) note(collections []string, version uint64) {
	if c.collections == nil {
		c.collections = make(map[string]uint64)
	}
	for _, name := range collections {
		c.collections[name] = version
	}
}

// spare reports whether another read would give the reply of b, which may be nil.
func (c *changes) spare(b *basis) bool {
	return b != nil && c.whole <= b.version &&
		!slices.ContainsFunc(b.collections, func(name string) bool { return c.collections[name] > b.version })
}

// isUpToDate reports whether all polls of the query have the reply that a read would give.
func (q *query) isUpToDate() bool {
	return q.topic.changes.spare(q.basis) && len(q.digest) > 0 && bytes.Equal(q.digest, q.basis.digest)
}

// keepBasis saves the basis of a query that has lost its last poll. The next request of a follower has another cursor.
func (t *topic) keepBasis(q *query) {
	if t.followers || !t.changes.spare(q.basis) {
		return
	}
	if t.bases == nil || len(t.bases) >= maxBases {
		t.bases = make(map[queryKey]*basis)
	}
	t.bases[q.queryKey] = q.basis
}

// takeBasis returns the basis that keepBasis has saved for a query, or nil.
func (t *topic) takeBasis(key queryKey) *basis {
	b := t.bases[key]
	delete(t.bases, key)
	return b
}
