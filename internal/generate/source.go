package generate

import (
	"cmp"
	"errors"
	"fmt"
	"go/ast"
	"go/build"
	"go/parser"
	"go/printer"
	"go/scanner"
	"go/token"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// The packages that generated code imports, or whose types the generator recognizes.
const (
	module        = "github.com/quern-io/quern"
	grainsPath    = module + "/grains"
	handlesPath   = module + "/handles"
	failurePath   = module + "/failure"
	generatedPath = module + "/grains/generated"
)

// source is the syntax of one package, without its tests and its generated file.
type source struct {
	dir   string
	name  string
	fset  *token.FileSet
	files []*ast.File

	declared map[string]token.Pos       // all package-level names
	types    map[string]*typeDecl       // by name
	order    []*typeDecl                // as they appear in the files
	methods  map[string][]*ast.FuncDecl // by the name of the receiver's type
	values   []*ast.ValueSpec           // the package-level variables
	selected map[string]bool            // the names that follow a dot anywhere
	unbuilt  map[*ast.File]bool         // the files that this platform does not build; only their methods count

	owners   map[string]*kind      // by generated name; set by checkNames
	unread   map[*ast.Comment]bool // the marks that no declaration has taken yet
	problems []problem
}

// typeDecl is the declaration of a type.
type typeDecl struct {
	*ast.TypeSpec

	doc *ast.CommentGroup // may belong to the keyword "type"
}

// problem is a mistake in the input.
type problem struct {
	at   token.Pos
	text string
}

// goFiles lists the Go files of a directory, except tests, the generated file, and files that Go always ignores.
func goFiles(dir string) ([]string, error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	var paths []string
	for _, entry := range entries {
		name := entry.Name()
		isSource := !entry.IsDir() && strings.HasSuffix(name, ".go") && name[0] != '.' && name[0] != '_'
		if isSource && name != File && !strings.HasSuffix(name, "_test.go") {
			paths = append(paths, filepath.Join(dir, name))
		}
	}
	return paths, nil
}

// isBuilt reports whether this platform builds a file. If its header is invalid, the parser or the compiler reports that.
func isBuilt(path string) bool {
	match, err := build.Default.MatchFile(filepath.Split(path))
	return match || err != nil
}

// hasKinds reports whether a line in a directory's files looks like the mark of a kind.
func hasKinds(dir string) (bool, error) {
	paths, err := goFiles(dir)
	if err != nil {
		return false, err
	}
	for _, path := range paths {
		if !isBuilt(path) {
			continue
		}
		content, err := os.ReadFile(path)
		if err != nil {
			return false, err
		}
		for line := range strings.Lines(string(content)) {
			if m, ok := parseMark(strings.TrimSpace(line)); ok && m.word == "kind" {
				return true, nil
			}
		}
	}
	return false, nil
}

func parse(dir string) (*source, error) {
	paths, err := goFiles(dir)
	if err != nil {
		return nil, err
	}
	s := &source{
		dir:      dir,
		fset:     token.NewFileSet(),
		declared: make(map[string]token.Pos),
		types:    make(map[string]*typeDecl),
		methods:  make(map[string][]*ast.FuncDecl),
		selected: make(map[string]bool),
		unbuilt:  make(map[*ast.File]bool),
		unread:   make(map[*ast.Comment]bool),
	}
	for _, path := range paths {
		file, err := parser.ParseFile(s.fset, path, nil, parser.ParseComments|parser.SkipObjectResolution)
		list, isSyntax := errors.AsType[scanner.ErrorList](err)
		switch {
		case !isBuilt(path):
			if err == nil {
				s.files = append(s.files, file)
				s.unbuilt[file] = true
			}
		case isSyntax:
			return nil, fmt.Errorf("%w; correct the syntax first", list[0])
		case err != nil:
			return nil, err
		default:
			s.add(file)
		}
	}
	for _, file := range s.files {
		s.addMethods(file)
	}
	return s, s.err()
}

// addMethods must run after add has seen all files, because a receiver's type can be an alias.
func (s *source) addMethods(file *ast.File) {
	if file.Name.Name != s.name {
		return
	}
	for _, decl := range file.Decls {
		if decl, ok := decl.(*ast.FuncDecl); ok && decl.Recv.NumFields() > 0 {
			name := text(s.unalias(unstar(decl.Recv.List[0].Type)))
			s.methods[name] = append(s.methods[name], decl)
		}
	}
	for n := range ast.Preorder(file) {
		if selector, ok := n.(*ast.SelectorExpr); ok {
			s.selected[selector.Sel.Name] = true
		}
	}
}

func (s *source) add(file *ast.File) {
	s.name = cmp.Or(s.name, file.Name.Name)
	if file.Name.Name != s.name {
		s.report(file.Name.Pos(), "this file is in package %s, but another in its directory is in package %s; use one name", file.Name.Name, s.name)
	}
	s.files = append(s.files, file)
	s.collectMarks(file)
	for _, decl := range file.Decls {
		switch decl := decl.(type) {
		case *ast.FuncDecl:
			if decl.Recv.NumFields() == 0 {
				s.declared[decl.Name.Name] = decl.Name.Pos()
			}
		case *ast.GenDecl:
			s.addSpecs(decl)
		}
	}
}

func (s *source) addSpecs(decl *ast.GenDecl) {
	for _, spec := range decl.Specs {
		switch spec := spec.(type) {
		case *ast.TypeSpec:
			t := &typeDecl{TypeSpec: spec, doc: spec.Doc}
			if !decl.Lparen.IsValid() {
				t.doc = decl.Doc
			}
			if other := s.types[spec.Name.Name]; other != nil && spec.Name.Name != "_" {
				s.report(spec.Pos(), "%s is also declared at %s; remove one of the two", spec.Name.Name, s.place(other.Pos()))
			}
			s.declared[spec.Name.Name] = spec.Name.Pos()
			s.types[spec.Name.Name] = t
			s.order = append(s.order, t)
		case *ast.ValueSpec:
			for _, name := range spec.Names {
				s.declared[name.Name] = name.Pos()
			}
			if decl.Tok == token.VAR {
				s.values = append(s.values, spec)
			}
		}
	}
}

func (s *source) report(at token.Pos, format string, args ...any) {
	p := problem{at, fmt.Sprintf(format, args...)}
	if !slices.Contains(s.problems, p) {
		s.problems = append(s.problems, p)
	}
}

// err returns the reported problems, one on each line, in the order of the source.
func (s *source) err() error {
	slices.SortStableFunc(s.problems, func(a, b problem) int { return cmp.Compare(a.at, b.at) })
	var all []error
	for _, p := range s.problems {
		all = append(all, fmt.Errorf("%s: %s", s.place(p.at), p.text))
	}
	return errors.Join(all...)
}

// place returns the file and the line of a position. The generated file stands in for a missing position.
func (s *source) place(at token.Pos) string {
	if !at.IsValid() {
		return filepath.Join(s.dir, File) + ":1"
	}
	p := s.fset.Position(at)
	return fmt.Sprintf("%s:%d", p.Filename, p.Line)
}

func (s *source) fileAt(at token.Pos) *ast.File {
	i := slices.IndexFunc(s.files, func(f *ast.File) bool { return f.FileStart <= at && at <= f.FileEnd })
	return s.files[i]
}

// unalias follows the package's own aliases.
func (s *source) unalias(e ast.Expr) ast.Expr {
	for range len(s.types) { // an invalid package can have a cycle
		name, ok := ast.Unparen(e).(*ast.Ident)
		if !ok || s.types[name.Name] == nil || !s.types[name.Name].Assign.IsValid() {
			break
		}
		e = s.types[name.Name].Type
	}
	return ast.Unparen(e)
}

// member returns X if e is the name X of the package with the given path, possibly with type arguments.
// The last element of the path must be the package's name.
func (s *source) member(e ast.Expr, path string) (name string, arguments []ast.Expr) {
	switch generic := s.unalias(e).(type) {
	case *ast.IndexExpr:
		e, arguments = generic.X, []ast.Expr{generic.Index}
	case *ast.IndexListExpr:
		e, arguments = generic.X, generic.Indices
	}
	selector, ok := s.unalias(e).(*ast.SelectorExpr)
	if !ok {
		return "", nil
	}
	if pkg, ok := selector.X.(*ast.Ident); !ok || guessImport(s.fileAt(pkg.Pos()), pkg.Name) != path {
		return "", nil
	}
	return selector.Sel.Name, arguments
}

func unstar(e ast.Expr) ast.Expr {
	if star, ok := ast.Unparen(e).(*ast.StarExpr); ok {
		return ast.Unparen(star.X)
	}
	return ast.Unparen(e)
}

func isPointer(e ast.Expr) bool {
	_, ok := ast.Unparen(e).(*ast.StarExpr)
	return ok
}

// text returns an expression as it is written. A nil expression stands for the empty struct.
func text(e ast.Expr) string {
	if e == nil {
		return "struct{}"
	}
	var b strings.Builder
	_ = printer.Fprint(&b, token.NewFileSet(), e) // fails only for a node that is not an expression
	return strings.ReplaceAll(b.String(), "struct {\n}", "struct{}")
}
