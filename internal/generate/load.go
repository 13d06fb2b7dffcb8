package generate

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"maps"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// listing is the go command's description of a package.
type listing struct {
	ImportPath, Name, Dir string
	GoFiles, CgoFiles     []string
	Error                 struct{ Err string }
}

// A finder locates packages as the code in a directory imports them.
type finder func(dir string, paths []string) ([]listing, error)

// goList is the finder that asks the go command, which compiles nothing for it.
func goList(dir string, paths []string) ([]listing, error) {
	arguments := []string{"list", "-e", "-find", "-json=ImportPath,Name,Dir,GoFiles,CgoFiles,Error", "--"}
	var problems bytes.Buffer
	list := exec.CommandContext(context.Background(), "go", append(arguments, paths...)...)
	list.Dir = dir
	list.Stderr = &problems
	out, err := list.Output()
	if err != nil {
		return nil, fmt.Errorf("go list: %w: %s", err, &problems)
	}
	var all []listing
	for decoder := json.NewDecoder(bytes.NewReader(out)); decoder.More(); {
		var one listing
		if err := decoder.Decode(&one); err != nil {
			return nil, fmt.Errorf("reading the output of go list: %w", err)
		}
		all = append(all, one)
	}
	return all, nil
}

// findNothing is the finder that leaves all packages opaque.
func findNothing(string, []string) ([]listing, error) { return nil, nil }

// loader gives the type checker the imports of one package.
//
// An imported package is *opaque* at first: each name that its importers mention is a distinct type, of which
// nothing else is known. That is enough to recognize a grains.Turn, or to pass on a *sql.DB. If a decision
// depends on the declaration of such a type, the package is wanted, and the next pass has its source.
type loader struct {
	dir  string
	fset *token.FileSet
	find finder

	listed map[string]listing     // by import path; has no Name if the package was not found
	read   map[string][]*ast.File // has no files for a package that could not be read
	wanted map[string]bool        // by the current pass, and not yet in read

	packages map[string]*types.Package // of the current pass; nil while a package is being checked
	// placeholders has the import path for the underlying type of each opaque type, which "type T p.X" inherits.
	placeholders map[*types.Struct]string
}

func newLoader(dir string, fset *token.FileSet, find finder) *loader {
	return &loader{dir: dir, fset: fset, find: find, listed: make(map[string]listing), read: make(map[string][]*ast.File)}
}

// ownPath stands in for the import path of the generated package, which may not be in a module yet.
const ownPath = "."

// checkOwn begins a pass.
func (l *loader) checkOwn(files []*ast.File) (*types.Package, *types.Info) {
	l.wanted = make(map[string]bool)
	l.packages = make(map[string]*types.Package)
	l.placeholders = make(map[*types.Struct]string)
	info := &types.Info{
		Defs:   make(map[*ast.Ident]types.Object),
		Uses:   make(map[*ast.Ident]types.Object),
		Scopes: make(map[ast.Node]*types.Scope),
	}
	return l.check(ownPath, files, info), info
}

// check ignores all errors, because the generated names are missing. The compiler reports the real ones.
func (l *loader) check(importPath string, files []*ast.File, info *types.Info) *types.Package {
	var unnamed []string
	for _, file := range files {
		for _, spec := range file.Imports {
			if spec.Name == nil && !isFamiliar(importPath) && !isFamiliar(pathOf(spec)) {
				unnamed = append(unnamed, pathOf(spec))
			}
		}
	}
	l.list(unnamed)
	for _, file := range files {
		l.declareMentions(file)
	}
	config := types.Config{Importer: l, FakeImportC: true, IgnoreFuncBodies: info == nil, Error: func(error) {}}
	pkg, _ := config.Check(importPath, l.fset, files, info)
	return pkg
}

var majorVersion = regexp.MustCompile(`[/.]v\d+$`)

// Import implements types.Importer.
func (l *loader) Import(importPath string) (*types.Package, error) {
	pkg, seen := l.packages[importPath]
	switch {
	case pkg != nil:
	case seen:
		return nil, errors.New("import cycle")
	case l.isOpaque(importPath):
		name := l.listed[importPath].Name
		if name == "" {
			name = path.Base(majorVersion.ReplaceAllString(importPath, ""))
		}
		pkg = types.NewPackage(importPath, name)
		pkg.MarkComplete()
	default:
		l.packages[importPath] = nil
		pkg = l.check(importPath, l.read[importPath], nil)
	}
	l.packages[importPath] = pkg
	return pkg, nil
}

func (l *loader) isOpaque(importPath string) bool {
	return importPath != ownPath && len(l.read[importPath]) == 0
}

// declareMentions adds the names that a file mentions to the opaque packages.
func (l *loader) declareMentions(file *ast.File) {
	opaque := make(map[string]*types.Package)
	for _, spec := range file.Imports {
		if !l.isOpaque(pathOf(spec)) {
			continue
		}
		pkg, _ := l.Import(pathOf(spec)) // an opaque package is in no cycle
		switch {
		case spec.Name == nil:
			opaque[pkg.Name()] = pkg
		case spec.Name.Name == ".":
			l.want(pkg.Path())
		default:
			opaque[spec.Name.Name] = pkg
		}
	}
	// The declarations go first, because a variable in a function may have the name of a package.
	for _, bodies := range []bool{false, true} {
		ast.Inspect(file, func(n ast.Node) bool {
			if e, ok := n.(ast.Expr); ok {
				generic, arguments := cutTypeArguments(e)
				if qualifier, name := cutQualifier(generic); opaque[qualifier] != nil {
					l.declareOpaque(opaque[qualifier], name, len(arguments))
				}
			}
			_, isBody := n.(*ast.BlockStmt)
			return bodies || !isBody
		})
	}
}

func (l *loader) declareOpaque(pkg *types.Package, name string, arity int) {
	object := types.NewTypeName(token.NoPos, pkg, name, nil)
	if pkg.Scope().Insert(object) != nil {
		return
	}
	var parameters []*types.TypeParam
	for range arity {
		parameters = append(parameters, types.NewTypeParam(types.NewTypeName(token.NoPos, pkg, "_", nil), types.Universe.Lookup("any").Type()))
	}
	placeholder := types.NewStruct(nil, nil)
	l.placeholders[placeholder] = pkg.Path()
	types.NewNamed(object, placeholder, nil).SetTypeParams(parameters)
}

// want asks for the source of a package in the next pass.
func (l *loader) want(importPath string) {
	if _, tried := l.read[importPath]; !tried && importPath != ownPath {
		l.wanted[importPath] = true
	}
}

// readWanted reads the packages that this pass has wanted, and reports whether there were any.
func (l *loader) readWanted() bool {
	paths := slices.Sorted(maps.Keys(l.wanted))
	l.list(paths)
	for _, importPath := range paths {
		var files []*ast.File
		p := l.listed[importPath]
		for _, name := range slices.Concat(p.GoFiles, p.CgoFiles) {
			// After a syntax error, the rest of the file is still useful.
			if file, _ := parser.ParseFile(l.fset, filepath.Join(p.Dir, name), nil, parseMode); file != nil {
				files = append(files, file)
			}
		}
		l.read[importPath] = files
	}
	return len(paths) > 0
}

// list finds the packages that have not been listed yet.
func (l *loader) list(paths []string) {
	var missing []string
	for _, importPath := range paths {
		if _, ok := l.listed[importPath]; !ok && !slices.Contains(missing, importPath) {
			missing = append(missing, importPath)
		}
	}
	if len(missing) == 0 {
		return
	}
	found, err := l.find(l.dir, missing)
	var absent listing
	if err != nil {
		absent.Error.Err = err.Error()
	}
	for _, importPath := range missing {
		l.listed[importPath] = absent
	}
	for _, p := range found {
		l.listed[p.ImportPath] = p
	}
}

// whyOpaque says on one line why a wanted package has not been read.
func (l *loader) whyOpaque(importPath string) string {
	return fmt.Sprintf("cannot read the package %s (%s)", importPath, strings.Join(strings.Fields(l.listed[importPath].Error.Err), " "))
}

// standardRoots need not be complete. Any other package only costs a run of the go command.
var standardRoots = strings.Fields(`C bufio bytes cmp compress container context crypto database embed encoding errors flag fmt hash html
	io iter log maps math mime net os path reflect regexp runtime slices sort strconv strings sync syscall text time unicode unsafe`)

// isFamiliar reports whether a package is in the standard library or at the top of Quern. Such a package is named after
// its path, and has neither handlers nor aliases of the types that the generator recognizes.
func isFamiliar(importPath string) bool {
	root, _, _ := strings.Cut(importPath, "/")
	return slices.Contains(standardRoots, root) || importPath == module || path.Dir(importPath) == module
}

func pathOf(spec *ast.ImportSpec) string {
	importPath, _ := strconv.Unquote(spec.Path.Value) // the parser has checked it
	return importPath
}

// cutTypeArguments splits an expression like Page[int]. Any other expression has no arguments.
func cutTypeArguments(e ast.Expr) (generic ast.Expr, arguments []ast.Expr) {
	switch e := e.(type) {
	case *ast.IndexExpr:
		return e.X, []ast.Expr{e.Index}
	case *ast.IndexListExpr:
		return e.X, e.Indices
	default:
		return e, nil
	}
}

// cutQualifier splits an expression like grains.Turn. For any other expression, both results are empty.
func cutQualifier(e ast.Expr) (qualifier, name string) {
	if selector, ok := e.(*ast.SelectorExpr); ok {
		if x, ok := selector.X.(*ast.Ident); ok {
			return x.Name, selector.Sel.Name
		}
	}
	return "", ""
}
