package generate

import (
	"go/ast"
	"go/printer"
	"go/token"
	"go/types"
	"slices"
	"strings"
)

// A typ is a type in a signature. A nil *typ is a missing request or reply, which stands for the empty struct.
type typ struct {
	// checked decides what the type means. Its undeclared parts are invalid.
	checked types.Type
	// expr is copied to the generated file, so it may have names that do not exist yet. It is nil if the
	// package's files do not spell the type, as in a method that is promoted from another package.
	expr ast.Expr
	at   token.Pos // for errors
}

// String returns the type as it is written.
func (t *typ) String() string {
	switch {
	case t == nil:
		return "struct{}"
	case t.expr == nil:
		return types.TypeString(t.checked, (*types.Package).Name)
	}
	var b strings.Builder
	_ = printer.Fprint(&b, token.NewFileSet(), t.expr) // fails only for a node that is not an expression
	return strings.ReplaceAll(b.String(), "struct {\n}", "struct{}")
}

// resolved returns the type that t denotes, which is not an alias.
func (t *typ) resolved() types.Type {
	if t == nil {
		return types.NewStruct(nil, nil)
	}
	return types.Unalias(t.checked)
}

// arguments returns the type arguments of t.
func (t *typ) arguments() (all []*typ) {
	named := namedOf(t.resolved())
	if named == nil {
		return nil
	}
	_, spelled := cutTypeArguments(t.expr)
	for i, argument := range slices.Collect(named.TypeArgs().Types()) {
		all = append(all, &typ{checked: argument, at: t.at})
		if t.checked == types.Type(named) && i < len(spelled) {
			all[i].expr = spelled[i]
		}
	}
	return all
}

// namedOf returns the defined type that t is or points to, or nil.
func namedOf(t types.Type) *types.Named {
	if pointer, ok := types.Unalias(t).(*types.Pointer); ok {
		t = pointer.Elem()
	}
	named, _ := types.Unalias(t).(*types.Named)
	return named
}

func isPointer(t types.Type) bool {
	_, ok := types.Unalias(t).(*types.Pointer)
	return ok
}

// nameOf returns the import path and the name of the defined type that t is or points to, if any.
func nameOf(t types.Type) (importPath, name string) {
	named := namedOf(t)
	if named == nil || named.Obj().Pkg() == nil {
		return "", ""
	}
	return named.Obj().Pkg().Path(), named.Obj().Name()
}

// nameIn returns X if t is, or points to, the type X of the package with the given path.
func (t *typ) nameIn(importPath string) string {
	if from, name := nameOf(t.resolved()); from == importPath {
		return name
	}
	return ""
}

// lookInto makes sure that the last pass knows whether t is an alias, and which methods it has.
func (s *source) lookInto(t *typ) {
	from, name := nameOf(t.resolved())
	if name == "" || isFamiliar(from) || !s.loader.isOpaque(from) {
		return
	}
	s.loader.want(from)
	s.warn(t.at, "%s, so its types are taken for plain data; generate again once the go command finds it", s.loader.whyOpaque(from))
}

// sameType reports whether two types are identical. It leaves their undeclared parts to the compiler.
func (s *source) sameType(a, b *typ) bool {
	if types.Identical(a.resolved(), b.resolved()) {
		return true
	}
	for _, t := range []*typ{a, b} { // any opaque part may be an alias
		for _, importPath := range packagesIn(t.resolved()) {
			s.loader.want(importPath)
		}
	}
	return false
}

// packagesIn returns the paths of the packages whose names occur in a type.
func packagesIn(t types.Type) (paths []string) {
	types.TypeString(t, func(pkg *types.Package) string {
		paths = append(paths, pkg.Path())
		return ""
	})
	return paths
}

// isDeclared reports whether the type checker has found all parts of a type.
func isDeclared(t types.Type) bool {
	return !strings.Contains(t.String(), types.Typ[types.Invalid].String())
}

// elementOf returns the type of a slice's elements, or nil if t is not a slice.
func (s *source) elementOf(t *typ) *typ {
	if from, name := nameOf(t.resolved()); name != "" && from != "time" { // times are common, and are no slices
		s.loader.want(from)
	}
	slice, ok := t.resolved().Underlying().(*types.Slice)
	if !ok {
		return nil
	}
	element := &typ{checked: slice.Elem(), at: t.at}
	if spelled, ok := s.definition(t.expr).(*ast.ArrayType); ok {
		element.expr = spelled.Elt
	}
	return element
}

// definition follows the names of the package's types to the expression that defines e, which must be valid.
func (s *source) definition(e ast.Expr) ast.Expr {
	if name, ok := ast.Unparen(e).(*ast.Ident); ok && s.types[name.Name] != nil {
		return s.definition(s.types[name.Name].Type)
	}
	return ast.Unparen(e)
}
