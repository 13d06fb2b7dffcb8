package generate

import (
	"cmp"
	"errors"
	"fmt"
	"go/ast"
	"go/token"
	"go/types"
	"slices"
)

// The packages that generated code imports, or whose types the generator recognizes.
const (
	module        = "github.com/quern-io/quern"
	grainsPath    = module + "/grains"
	handlesPath   = module + "/handles"
	failurePath   = module + "/failure"
	workflowPath  = module + "/workflow"
	generatedPath = module + "/grains/generated"
)

// source is one pass over a package: its types, its kinds, and the mistakes in them.
type source struct {
	*syntax

	loader *loader
	pkg    *types.Package
	info   *types.Info

	declared map[string]token.Pos        // all package-level names, also those of tests
	types    map[string]*typeDecl        // of the active files, by name
	order    []*typeDecl                 // as they appear in the files
	values   []*ast.ValueSpec            // the package-level variables of the active files
	decls    map[token.Pos]*ast.FuncDecl // the methods, by the position of their names
	used     map[types.Object]bool       // the functions that the package uses; warnOfUnbound adds the bound ones
	mayUse   map[string]bool             // the names of methods that are used on a value of an unknown type

	typeScript *mark // names the file for TypeScript; may be nil

	kinds    []*kind
	owners   map[string]*kind      // by generated name; set by checkNames
	unread   map[*ast.Comment]bool // the marks that no declaration has taken yet
	accepted map[string]bool       // see generator
	problems []problem
	lostKind bool      // one of the problems is that a kind is gone
	warnings []problem // do not keep the file from being written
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

// analyze reads the kinds of a package, in as many passes as its imports need; see [loader].
func analyze(files *syntax, find finder) *source {
	l := newLoader(files.dir, files.fset, find)
	for {
		s := newSource(files, l)
		s.readKinds()
		if !l.readWanted() {
			return s
		}
	}
}

func newSource(files *syntax, l *loader) *source {
	s := &source{
		syntax:   files,
		loader:   l,
		declared: make(map[string]token.Pos),
		types:    make(map[string]*typeDecl),
		decls:    make(map[token.Pos]*ast.FuncDecl),
		used:     make(map[types.Object]bool),
		mayUse:   make(map[string]bool),
		unread:   make(map[*ast.Comment]bool),
	}
	var trees []*ast.File
	for _, f := range s.files {
		trees = append(trees, f.File)
	}
	s.pkg, s.info = l.checkOwn(trees)
	for _, test := range s.tests {
		s.add(test, false)
		s.warnOfKinds(test, "it is in a test file; move it to another file")
	}
	for _, f := range s.files {
		s.add(f.File, f.active)
		if f.active {
			s.collectMarks(f.File)
		} else {
			s.warnOfKinds(f.File, fmt.Sprintf("only some kinds have the build constraint %q; give them a package of their own", f.constraint))
		}
	}
	s.findUses()
	return s
}

func (s *source) warnOfKinds(f *ast.File, why string) {
	for _, at := range kindMarks(f) {
		s.warn(at, "this kind is left out, because %s", why)
	}
}

func (s *source) add(f *ast.File, active bool) {
	for _, decl := range f.Decls {
		switch decl := decl.(type) {
		case *ast.FuncDecl:
			if decl.Recv.NumFields() == 0 {
				s.declared[decl.Name.Name] = decl.Name.Pos()
			} else {
				s.decls[decl.Name.Pos()] = decl
			}
		case *ast.GenDecl:
			s.addSpecs(decl, active)
		}
	}
}

func (s *source) addSpecs(decl *ast.GenDecl, active bool) {
	for _, spec := range decl.Specs {
		switch spec := spec.(type) {
		case *ast.TypeSpec:
			s.declared[spec.Name.Name] = spec.Name.Pos()
			if active && spec.Name.Name != "_" {
				s.addType(decl, spec)
			}
		case *ast.ValueSpec:
			for _, name := range spec.Names {
				s.declared[name.Name] = name.Pos()
			}
			if active && decl.Tok == token.VAR {
				s.values = append(s.values, spec)
			}
		}
	}
}

func (s *source) addType(decl *ast.GenDecl, spec *ast.TypeSpec) {
	t := &typeDecl{TypeSpec: spec, doc: spec.Doc}
	if !decl.Lparen.IsValid() {
		t.doc = decl.Doc
	}
	first := s.pkg.Scope().Lookup(spec.Name.Name)
	switch {
	case first == nil: // Go does not allow the name
	case first.Pos() == spec.Name.Pos():
		s.types[spec.Name.Name] = t
		s.order = append(s.order, t)
	case s.fileAt(first.Pos()).constraint == s.fileAt(spec.Pos()).constraint:
		s.report(spec.Pos(), "%s is also declared at %s; remove one of the two", spec.Name.Name, s.place(first.Pos()))
	}
}

// findUses finds the methods that the package's code uses, which tells a helper from a forgotten handler.
func (s *source) findUses() {
	for _, object := range s.info.Uses {
		if f, ok := object.(*types.Func); ok {
			s.used[f.Origin()] = true
		}
	}
	fields := make(map[string]bool)
	for name, object := range s.info.Defs {
		if v, ok := object.(*types.Var); ok && v.IsField() {
			fields[name.Name] = true
		}
	}
	for _, f := range s.files {
		for n := range ast.Preorder(f.File) {
			selector, ok := n.(*ast.SelectorExpr)
			if !ok {
				continue
			}
			name := selector.Sel.Name
			switch object := s.info.Uses[selector.Sel].(type) {
			case *types.Func:
				if receiver := object.Signature().Recv(); receiver != nil && types.IsInterface(receiver.Type()) {
					s.mayUse[name] = true
				}
			case nil: // the value comes from generated code or from an opaque package
				if !token.IsExported(name) && !fields[name] {
					s.mayUse[name] = true
				}
			}
		}
	}
}

func (s *source) isUsed(f *types.Func) bool { return s.used[f.Origin()] || s.mayUse[f.Name()] }

func (s *source) report(at token.Pos, format string, args ...any) {
	s.problems = append(s.problems, problem{at, fmt.Sprintf(format, args...)})
}

func (s *source) warn(at token.Pos, format string, args ...any) {
	s.warnings = append(s.warnings, problem{at, "warning: " + fmt.Sprintf(format, args...)})
}

// err returns the reported problems.
func (s *source) err() error { return s.join(s.problems) }

// join returns each problem once, on a line of its own, in the order of the source.
func (s *source) join(problems []problem) error {
	inOrder := func(a, b problem) int { return cmp.Or(cmp.Compare(a.at, b.at), cmp.Compare(a.text, b.text)) }
	var all []error
	for _, p := range slices.Compact(slices.SortedFunc(slices.Values(problems), inOrder)) {
		all = append(all, fmt.Errorf("%s: %s", s.place(p.at), p.text))
	}
	return errors.Join(all...)
}
