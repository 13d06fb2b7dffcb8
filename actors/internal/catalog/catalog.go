// Package catalog finds the kinds of a node by their names and aliases.
//
// It is tested through the runtime, by the tests of renamed and unknown kinds in packages actors and grains.
package catalog

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
)

// MaxName is the maximum length of a kind's name, which is part of every record's key.
const MaxName = 200

// Kind is a kind that this node serves.
type Kind struct {
	kind.Kind

	// UserCode is true for a kind that a program has declared. The grains of such a kind can have
	// messages, and decoding one of their states runs code that may hang. Only the states of
	// built-in kinds expire.
	UserCode bool
}

// Keeper returns the kind as a Keeper, or nil if k is nil or cannot have collections.
func (k *Kind) Keeper() kind.Keeper {
	if k == nil {
		return nil
	}
	keeper, _ := k.Kind.(kind.Keeper)
	return keeper
}

// KeepsCollections reports whether the kind declares any collection.
func (k *Kind) KeepsCollections() bool {
	keeper := k.Keeper()
	return keeper != nil && len(keeper.Collections()) > 0
}

// Catalog lists the kinds that a node serves. It never changes, so any goroutine may use it.
type Catalog struct {
	// names has the stored name of each kind, followed by its aliases.
	names   []named
	current []string // the last name of each kind
	kinds   []Kind
	dropped []Dropped
	node    string
}

// named is the name or an alias of a kind.
type named struct {
	name  string
	index int
}

// New validates the names of the kinds. The node's name is for error messages, and may be empty.
func New(node string, kinds []kind.Kind) (Catalog, error) {
	c := Catalog{node: cmp.Or(node, "this node"), dropped: findDropped(kinds)}
	for i, k := range kinds {
		names := []string{k.Name()}
		if a, ok := k.(kind.Aliased); ok {
			names = append(names, a.Aliases()...)
		}
		for _, name := range names {
			if c.Index(name) >= 0 || !isValid(name) {
				return Catalog{}, fmt.Errorf(
					"actors: invalid kind name %q: it must be unique, have 1 to 200 bytes and not begin with $", name)
			}
			c.names = append(c.names, named{name, i})
		}
		c.current = append(c.current, names[len(names)-1])
		_, userCode := k.New().(kind.Detacher)
		c.kinds = append(c.kinds, Kind{Kind: k, UserCode: userCode})
	}
	return c, nil
}

func isValid(name string) bool { return name != "" && len(name) <= MaxName && name[0] != '$' }

// All returns the kinds in their original order. The caller must not modify the slice.
func (c *Catalog) All() []Kind { return c.kinds }

// Index returns the position in All of the kind that has a name or an alias, or -1 if there is none. There
// are few kinds, so a linear search is faster than a map.
func (c *Catalog) Index(name string) int {
	for i := range c.names {
		if c.names[i].name == name {
			return c.names[i].index
		}
	}
	return -1
}

// Dropped returns the kinds that the program has dropped. Their indexes follow those of All. Only StoredIndex and
// KnownIndex find them, because the node does not serve them. The caller must not modify the slice.
func (c *Catalog) Dropped() []Dropped { return c.dropped }

// IsDropped reports whether an index belongs to a dropped kind.
func (c *Catalog) IsDropped(index int) bool {
	return index >= len(c.kinds) && index < len(c.kinds)+len(c.dropped)
}

// StoredIndex returns the index of the served or dropped kind whose records have a name, or -1.
func (c *Catalog) StoredIndex(name string) int {
	if i := slices.Index(c.dropped, Dropped(name)); i >= 0 {
		return len(c.kinds) + i
	}
	return c.Index(name)
}

// KnownIndex is like StoredIndex, for the name in a message or a request. The two differ if a served kind has taken
// the name of a dropped one as its alias.
func (c *Catalog) KnownIndex(name string) int {
	if index := c.Index(name); index >= 0 {
		return index
	}
	return c.StoredIndex(name)
}

// Find returns the kind that has a name or an alias. It fails with UNKNOWN_KIND.
func (c *Catalog) Find(name string) (Kind, error) {
	index := c.Index(name)
	if index < 0 {
		return Kind{}, c.Unknown(name)
	}
	return c.kinds[index], nil
}

// Indexer is like Find, but also fails with INVALID_FIELD if the kind is built in.
func (c *Catalog) Indexer(name string) (kind.Indexer, error) {
	k, err := c.Find(name)
	if err != nil {
		return nil, err
	}
	indexer, ok := k.Kind.(kind.Indexer)
	if !ok {
		return nil, failure.New(failure.InvalidField,
			"%s is a built-in kind; only user-defined kinds have indexes, changes and versions", name)
	}
	return indexer, nil
}

// Names returns all names of the kind that has the given name, or nil if the node does not serve that kind.
func (c *Catalog) Names(name string) (names []string) {
	index := c.Index(name)
	for _, n := range c.names {
		if n.index == index {
			names = append(names, n.name)
		}
	}
	return names
}

// StoredName returns the name in the records of the kind that has the given name or alias. It returns its
// argument if the node does not serve that kind.
func (c *Catalog) StoredName(name string) string {
	index := c.Index(name)
	if index < 0 {
		return name
	}
	return c.kinds[index].Name()
}

// CurrentName returns the name that the program declares for the kind with the given stored name. It returns
// its argument if the node does not serve that kind.
func (c *Catalog) CurrentName(stored string) string {
	if index := c.Index(stored); index >= 0 {
		return c.current[index]
	}
	return stored
}

// Unknown returns an UNKNOWN_KIND error that lists the user-defined kinds that this node serves.
func (c *Catalog) Unknown(name string) error {
	if slices.Contains(c.dropped, Dropped(name)) {
		return failure.New(failure.UnknownKind,
			"%s does not serve kind %s, which its program has dropped; its grains can only be exported and purged", c.node, name)
	}
	var names []string
	for _, n := range c.names {
		if c.kinds[n.index].UserCode {
			names = append(names, n.name)
		}
	}
	if names == nil {
		names = []string{"only the built-in kinds"}
	}
	return failure.New(failure.UnknownKind, "%s does not serve kind %s (it serves %s); add the kind to Config.Kinds",
		c.node, name, strings.Join(names, ", "))
}

// IsGrain reports whether a key and any name of a kind identify the given grain.
func (c *Catalog) IsGrain(grain kind.Address, name, key string) bool {
	return key == grain.Key && c.StoredName(name) == c.StoredName(grain.Kind)
}
