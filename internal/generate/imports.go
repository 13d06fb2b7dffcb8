package generate

import (
	"context"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"maps"
	"os/exec"
	"path"
	"regexp"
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
var locals = []string{"ctx", "err", "g", "h", "id", "in", "k", "key", "m", "more", "ok", "options", "parts", "state", "t", "to", "txn", "value", "values"}

// use imports a package, and returns its name in the generated file.
func (im *imports) use(importPath, wanted string) string {
	if im.names[importPath] == "" {
		im.names[importPath] = im.free(wanted)
	}
	return im.names[importPath]
}

// free returns a name that means nothing else in the generated file: wanted, or wanted with a number.
func (im *imports) free(wanted string) string {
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
	return declared || isPredeclared(name) || slices.Contains(locals, name) || slices.Contains(slices.Collect(maps.Values(im.names)), name)
}

// typ returns a type of the source as the generated file must write it.
func (im *imports) typ(e ast.Expr) string {
	if e == nil {
		return text(nil)
	}
	return im.rewrite(e, e.Pos())
}

// expression is like typ, for an argument of a mark, which must be a name such as NoFunds or bank.NoFunds.
func (im *imports) expression(m mark, argument string) string {
	names := strings.Split(argument, ".")
	e, err := parser.ParseExpr(argument)
	if err != nil || slices.ContainsFunc(names, func(name string) bool { return !token.IsIdentifier(name) }) {
		im.s.report(m.at, "%s is not a Go name; write %s", argument, markForms[m.word].usage)
		return argument
	}
	if _, declared := im.s.declared[argument]; len(names) == 1 && !declared {
		im.s.report(m.at, "the package does not declare %s; write the Go name of a constant or a variable", argument)
	}
	if k := im.s.owners[names[0]]; k != nil && len(names) == 2 && k.find(names[1], "", roleWrite, roleSlow) == nil {
		im.s.report(m.at, "%s has no write method %s; correct the name", k.goName, names[1])
	}
	return im.rewrite(e, m.at)
}

// rewrite prints an expression of the file at the given position, with the generated file's names for packages.
func (im *imports) rewrite(e ast.Expr, at token.Pos) string {
	original := make(map[*ast.Ident]string)
	ast.Inspect(e, func(n ast.Node) bool {
		selector, ok := n.(*ast.SelectorExpr)
		if !ok {
			return true
		}
		if pkg, ok := selector.X.(*ast.Ident); ok && !im.s.declared[pkg.Name].IsValid() {
			original[pkg] = pkg.Name
			pkg.Name = im.use(im.s.findImport(pkg.Name, at), pkg.Name)
		}
		return true
	})
	printed := text(e)
	for pkg, name := range original {
		pkg.Name = name
	}
	return printed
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
	for _, file := range append([]*ast.File{s.fileAt(at)}, s.files...) {
		if found := guessImport(file, name); found != "" {
			return found
		}
		if found := s.listImport(file, name); found != "" {
			return found
		}
	}
	s.report(at, "no import provides the package %s; import it, and write %[1]s before its path", name)
	return name
}

var majorVersion = regexp.MustCompile(`[/.]v\d+$`)

// guessImport finds an import by its explicit name, or else by the end of its path. It returns "" if there is none.
func guessImport(file *ast.File, name string) string {
	found := ""
	for _, spec := range file.Imports {
		importPath, _ := strconv.Unquote(spec.Path.Value) // the parser has checked it
		switch {
		case spec.Name != nil && spec.Name.Name == name:
			return importPath
		case spec.Name == nil && path.Base(majorVersion.ReplaceAllString(importPath, "")) == name:
			found = importPath
		}
	}
	return found
}

// listImport asks the go command for an import whose name differs from its path. It returns "" if there is none.
func (s *source) listImport(file *ast.File, name string) string {
	arguments := []string{"list", "-e", "-find", "-f={{.Name}} {{.ImportPath}}", "--"}
	for _, spec := range file.Imports {
		if spec.Name == nil {
			arguments = append(arguments, strings.Trim(spec.Path.Value, "\"`"))
		}
	}
	list := exec.CommandContext(context.Background(), "go", arguments...)
	list.Dir = s.dir
	out, _ := list.Output() // findImport reports a remedy that needs no go command
	for line := range strings.Lines(string(out)) {
		if importPath, ok := strings.CutPrefix(line, name+" "); ok {
			return strings.TrimSpace(importPath)
		}
	}
	return ""
}
