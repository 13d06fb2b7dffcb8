package grains

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/kind/fanout"
)

// The limits of tables and feeds. A turn that exceeds a limit fails with LIMIT. The number of
// entries is not limited.
const (
	// MaxEntryKeyBytes is the maximum size of an encoded key in a table. An integer takes 8 bytes, and a
	// time 12. A string takes its length, plus 2 bytes if it is not the key's last field.
	MaxEntryKeyBytes = kind.MaxEntryKey
	// MaxEntryBytes is the maximum size of the encoded value of an entry.
	MaxEntryBytes = kind.MaxEntryValue
	// MaxWrittenBytes is the maximum size of the entries that one turn puts, deletes and appends.
	// Each entry counts as its key and value, plus the grain's kind and key, plus about 70 bytes.
	MaxWrittenBytes = kind.MaxWritten

	// maxRangeBytes limits the records that one deletion of a range reads, and keeps until its turn ends.
	maxRangeBytes = 64 << 20
)

// Collection is a [Table] or a [Feed].
type Collection interface{ asKept() kept }

// Keeps declares the collections that each grain of the kind has. It changes k, and returns it.
func (k *Kind) Keeps(collections ...Collection) *Kind {
	site := caller()
	for _, c := range collections {
		var one kept
		if c != nil {
			one = c.asKept()
		}
		one.site = site
		k.change(func() { k.kept = append(k.kept, one) })
	}
	return k
}

// kept is an argument of [Kind.Keeps].
type kept struct {
	*collection

	site    string
	expires bool // as in Feed
}

// collection is the declaration of a table or a feed, with its key and value types erased.
type collection struct {
	kind.Collection
	latch

	of       Name
	site     string
	problems []string // validation errors for its types
	keys     keyForm  // nil for a feed
	timed    bool     // the keys end with a time
	values   *valueForm
	public   bool  // see Feed.Public
	period   int64 // in milliseconds, or 0; see Feed.KeepFor
	// built is true if a kind has been built with the period. A later node may then have another one.
	built atomic.Bool
}

// newCollection returns a collection whose values have the type V. The key type is nil for a feed.
func newCollection[V any](of Name, name, site string, keys reflect.Type, upgrades []ValueUpgrade[V]) *collection {
	c := &collection{of: of, site: site}
	c.init(name, keys, newCoder[V]())
	for i := range upgrades {
		c.addUpgrade(upgrades[i].upgrade)
	}
	return c
}

// init describes the collection's types, and records any problems with them.
func (c *collection) init(name string, keys reflect.Type, values *coder) {
	c.Name = name
	if keys != nil {
		c.keys, c.KeyType, c.problems = describeKey(keys, false)
		c.timed = len(c.keys) > 0 && c.keys[len(c.keys)-1].typ == kind.KeyTime
	}
	c.values = &valueForm{versions: newVersions(values, valueTerms)}
	c.problems = append(c.problems, stateProblems(values.goType)...)
}

func (c *collection) String() string { return string(c.of) + "/" + c.Name }

func (m *machine) addCollection(c kept, report func(site, format string, args ...any)) {
	if c.collection == nil {
		report(c.site, "a collection of %s is uninitialized; create collections with NewTable or NewFeed", m.name)
		return
	}
	c.built.Store(true)
	if c.timed {
		if m.keyTimes == nil {
			m.keyTimes = make(map[string]*keyTimes)
		}
		m.keyTimes[c.Name] = new(keyTimes)
	}
	if c.period != 0 && !c.expires {
		m.keptBare = append(m.keptBare, c.collection)
	}
	declared := c.collection.site
	for _, problem := range c.problems {
		report(declared, "%s: %s", c.collection, problem)
	}
	switch other := m.collection(c.Name); {
	case other != nil:
		report(c.site, "%s has two collections named %s; they are declared at %s and %s", m.name, c.Name, other.site, declared)
	case c.of != m.name && c.of != m.stored:
		report(c.site, "%s keeps %s, which was declared at %s for another kind", m.name, c.collection, declared)
	case c.Name == "" || len(c.Name) > maxNameBytes || strings.ContainsFunc(c.Name, func(r rune) bool { return !wordRune(r) }):
		report(declared, "collection name %q must consist of 1 to %d letters, digits and underscores", c.Name, maxNameBytes)
	case m.find(c.Name) != nil: // both are addressed as kind/name
		report(c.site, "%s has both a method and a collection named %s", m.name, c.Name)
	}
	m.collections = append(m.collections, c.collection)
}

// collection returns the collection with the given name, or nil if the kind has none.
func (m *machine) collection(name string) *collection {
	if i := slices.IndexFunc(m.collections, func(c *collection) bool { return c.Name == name }); i >= 0 {
		return m.collections[i]
	}
	return nil
}

// Collections implements kind.Keeper.
func (m *machine) Collections() (all []kind.Collection) {
	for _, c := range m.collections {
		if all = append(all, c.Collection); c.KeyType == "" {
			all = append(all, fanout.Collections(c.Name)...)
		}
	}
	return all
}

// EntryToJSON implements kind.Keeper.
func (m *machine) EntryToJSON(name string, e kind.Entry) (kind.Entry, bool) {
	if e.Type == 0 {
		return e, true
	}
	if fanout.IsCollection(name) {
		return fanout.ToJSON(name, e)
	}
	c := m.collection(name)
	if c == nil {
		return e, false
	}
	return c.values.toJSON(e)
}

// CheckEntryKey implements kind.Keeper.
func (m *machine) CheckEntryKey(name string, key []byte) error { return fanout.CheckKey(name, key) }

// EntryFromJSON implements kind.Keeper.
func (m *machine) EntryFromJSON(name string, e kind.Entry) (_ kind.Entry, err error) {
	if fanout.IsCollection(name) {
		if e, err = fanout.FromJSON(name, e); err != nil {
			err = failure.Wrap(err, failure.InvalidField, "an entry of %s/%s is invalid: %s", m.name, name, excerpt(err))
		}
		return e, err
	}
	c := m.collection(name)
	if c == nil {
		return e, failure.New(failure.InvalidField, "%s keeps no collection named %.200q; declare it first", m.name, name)
	}
	defer func() {
		if reason := recover(); reason != nil {
			err = fmt.Errorf("decoding panicked: %v", reason)
		}
		if err != nil && !isTooNew(err) {
			err = failure.Wrap(err, failure.InvalidField, "an entry of %s is invalid: %s", c, excerpt(err))
		}
	}()
	return c.values.fromJSON(e)
}
