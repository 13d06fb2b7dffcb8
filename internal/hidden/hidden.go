// Package hidden lets a public package offer functions to the rest of this module, but not to programs. It is for
// the few functions that need the unexported fields of a public type, and so cannot be in an internal package.
//
// The public package declares the functions as the methods of an empty, unexported struct, and names that struct in
// one of its types:
//
//	type Batch struct {
//		batchHidden //lint:ignore U1000 hidden.Of uses it
//		…
//	}
//
//	type batchHidden = hidden.Funcs[batchFuncs]
//
//	type batchFuncs struct{}
//
//	func (batchFuncs) Add(b *Batch, …)
//
// Another package calls them through [Of]:
//
//	hidden.Of[handles.Batch]().Add(b, …)
//
// A program cannot do that, because it cannot import this package. Unlike function variables that an init function
// sets, these calls have their real types, and the compiler resolves them, so they can be inlined.
package hidden

// Funcs links the struct that embeds it to the methods of F. Embed it under an unexported alias, so that go doc omits
// it, and as the first field, where it takes no space.
type Funcs[F ~struct{}] struct{}

func (Funcs[F]) funcs() F { return F{} }

// Of returns the hidden functions of T. The compiler infers F.
func Of[T interface{ funcs() F }, F ~struct{}]() F { return F{} }
