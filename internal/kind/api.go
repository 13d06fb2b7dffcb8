package kind

import (
	"reflect"

	"github.com/quern-io/quern/internal/shape"
)

// Declarer is a Kind that a program has declared, and that can describe its declaration.
type Declarer interface {
	API() API
	Shape() shape.Kind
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
}

// PublicFeed describes a feed that clients may follow.
type PublicFeed struct {
	Name  string
	Value reflect.Type
}
