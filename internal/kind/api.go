package kind

import (
	"reflect"

	"github.com/quern-io/quern/internal/shape"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// Declarer is a Kind that a program has declared, and that can describe its declaration.
type Declarer interface {
	API() API
	Shape() shape.Kind
	// Reread returns an error if the kind cannot decode a stored value, or visibly loses a part of it. It runs
	// the user's unmarshalers, but no upgrade. dropped lists what earlier programs have passed to Drops.
	Reread(v Stored, dropped []string) error
}

// Stored is a value in the store.
type Stored struct {
	Place shape.Place
	Name  string // as in shape.Value
	// Key is the key of an entry. Record is the record of a state or an entry, or else a request or a reply
	// with the tag of its version.
	Key, Record []byte
}

// Shapes returns the shapes of those kinds that a program has declared.
func Shapes(kinds []Kind) (all []shape.Kind) {
	for _, k := range kinds {
		if d, ok := k.(Declarer); ok {
			all = append(all, d.Shape())
		}
	}
	return all
}

// API describes what can be called and followed on the grains of a user-defined kind.
type API struct {
	// Name is the kind's current name, which may differ from the name in the store.
	Name    string
	Methods []Signature // in the order of their declaration
	Feeds   []PublicFeed
	// State is like Signature.Reply. Indexes includes [Changes] if the kind tracks them.
	State   reflect.Type
	Indexes []Index
	// PublicQueries is true if a program's own HTTP handler may serve the kind's queries.
	PublicQueries bool
}

// Signature describes a method.
type Signature struct {
	Name                  string
	Write, Slow, Internal bool
	// Request and Reply are either plain Go types or pointers to protobuf messages.
	Request, Reply reflect.Type
	// Refusals is empty if the method does not declare its refusals.
	Refusals []string
}

// PublicFeed describes a feed that clients may follow.
type PublicFeed struct {
	Name  string
	Value reflect.Type
}

// Route opens a method or a feed to the web.
type Route struct {
	Kind, Method, Feed string
	Site               string // file and line of the declaration
	// Bind decodes a request, and returns the rule for it. Bind is nil if the declaration is invalid.
	Bind func(*quernv1.GrainCommand) (Rule, error)
}

// Rule reports whether a user may make a certain request to the grain with a key.
type Rule func(user, key string) bool
