package generate

import (
	"fmt"
	"go/ast"
	"go/token"
	"go/types"
	"maps"
	"slices"
	"strconv"
	"strings"
)

// imports chooses the names under which the generated file imports packages. The files of a package may
// use one name for different packages, so their names cannot simply be copied.
type imports struct {
	s     *source
	names map[string]string // by import path
}

// locals are the names of the variables in generated functions.
var locals = []string{"ctx", "err", "g", "h", "id", "in", "k", "key", "limits", "m", "more", "ok", "options", "parts", "state", "t", "to", "txn", "value", "values"}

// use imports a package, and returns its name in the generated file.
func (im *imports) use(importPath, wanted string) string {
	if im.names[importPath] == "" {
		im.names[importPath] = im.free(wanted)
	}
	return im.names[importPath]
}

// free returns a name that means nothing else in the generated file: wanted, or wanted with a number.
func (im *imports) free(wanted string) string {
	if !token.IsIdentifier(wanted) { // such as the rest of _type
		wanted = "_" + wanted
	}
	name := wanted
	for n := 2; im.isTaken(name); n++ {
		name = wanted + strconv.Itoa(n)
	}
	return name
}

// local returns a name for one of the locals that does not hide a name of the package.
func (im *imports) local(name string) string {
	for im.s.declared[name].IsValid() {
		name += "_"
	}
	return name
}

func (im *imports) isTaken(name string) bool {
	_, declared := im.s.declared[name]
	return declared || !token.IsIdentifier(name) || isPredeclared(name) || slices.Contains(locals, name) || slices.Contains(slices.Collect(maps.Values(im.names)), name)
}

// typ returns a type of the source as the generated file must write it.
func (im *imports) typ(t *typ) string {
	switch {
	case t == nil:
		return t.String()
	case t.expr != nil:
		return im.rewrite(t.expr)
	case !isDeclared(t.checked):
		im.s.report(t.at, "a part of the type %s is unknown; declare it, or give the whole type a name", t)
	}
	return types.TypeString(t.checked, func(pkg *types.Package) string {
		if pkg == im.s.pkg {
			return ""
		}
		return im.use(pkg.Path(), pkg.Name())
	})
}

// expression is like typ, for an argument of a mark, which must be a name such as NoFunds or bank.NoFunds.
func (im *imports) expression(m mark, argument string) string {
	names := strings.Split(argument, ".")
	if slices.ContainsFunc(names, func(name string) bool { return !token.IsIdentifier(name) }) {
		im.s.report(m.at, "%s is not a Go name; write %s", argument, markForms[m.word].usage)
		return argument
	}
	if k := im.s.owners[names[0]]; k != nil && k.form == formGrain && len(names) == 2 && k.find(names[1], "", roleWrite, roleSlow) == nil {
		im.s.report(m.at, "%s has no write method %s; correct the name", k.goName, names[1])
	}
	if k := im.s.owners[names[0]]; k != nil && names[0] == k.goName+"Signals" && len(names) == 2 {
		return argument + ".WriteMethod"
	}
	dotted := im.s.info.Scopes[im.s.fileAt(m.at).File].Lookup(names[0])
	switch {
	case im.s.declared[names[0]].IsValid():
	case im.s.isImported(dotted):
		return im.use(dotted.Pkg().Path(), dotted.Pkg().Name()) + "." + argument
	case len(names) == 1:
		im.s.report(m.at, "the package does not declare %s; write the Go name of a constant or a variable", argument)
	default:
		names[0] = im.use(im.s.findImport(names[0], m.at), names[0])
	}
	return strings.Join(names, ".")
}

// rewrite copies an expression from its file, with the generated file's names for packages.
func (im *imports) rewrite(e ast.Expr) string {
	f := im.s.fileAt(e.Pos())
	var out strings.Builder
	copied := e.Pos()
	replace := func(from, to token.Pos, with string) {
		out.WriteString(f.content[copied-f.FileStart : from-f.FileStart])
		out.WriteString(with)
		copied = to
	}
	ast.Inspect(e, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.SelectorExpr:
			if name, _ := cutQualifier(n); name != "" && !im.s.declared[name].IsValid() {
				replace(n.X.Pos(), n.X.End(), im.use(im.s.findImport(name, n.Pos()), name))
				return false
			}
		case *ast.Ident:
			if dotted := im.s.info.Uses[n]; im.s.isImported(dotted) {
				replace(n.Pos(), n.Pos(), im.use(dotted.Pkg().Path(), dotted.Pkg().Name())+".")
			}
		}
		return true
	})
	replace(e.End(), e.End(), "")
	return out.String()
}

// isImported reports whether an object is declared at the top level of another package. It may be nil.
func (s *source) isImported(object types.Object) bool {
	return object != nil && object.Pkg() != nil && object.Pkg() != s.pkg && object.Parent() == object.Pkg().Scope()
}

// declaration returns the import declaration of the generated file.
func (im *imports) declaration() string {
	var standard, others strings.Builder
	for _, importPath := range slices.Sorted(maps.Keys(im.names)) {
		group := &standard
		if first, _, _ := strings.Cut(importPath, "/"); strings.Contains(first, ".") {
			group = &others
		}
		fmt.Fprintf(group, "%s %q\n", im.names[importPath], importPath)
	}
	return fmt.Sprintf("import (\n%s\n%s)\n", &standard, &others)
}

// findImport returns the path of the package that has the given name at a position. A package that appears
// only in a mark cannot be imported by the mark's file, so the other files count too.
func (s *source) findImport(name string, at token.Pos) string {
	for _, f := range append([]*file{s.fileAt(at)}, s.files...) {
		if found, ok := s.info.Scopes[f.File].Lookup(name).(*types.PkgName); ok {
			return found.Imported().Path()
		}
	}
	s.report(at, "no import provides the package %s; import it, and write %[1]s before its path", name)
	return name
}
