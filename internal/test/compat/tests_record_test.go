//go:build system && released

package compat

import (
	"bytes"
	"go/ast"
	"go/format"
	"go/parser"
	"go/token"
	"maps"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

const quernPath = "github.com/quern-io/quern"

// TestRecordTests writes tests.tar.gz, and removes that of the previous release. The archive has the examples that are
// in Quern's module, and those tests of the first tier that need only promised packages. scripts/released-tests.sh runs them.
func TestRecordTests(t *testing.T) {
	out := t.TempDir()
	examples := filepath.Join(out, "examples")
	must(t, os.CopyFS(examples, os.DirFS(filepath.Join(tree, "examples"))))
	for _, file := range glob(t, examples, "*", "go.mod") {
		must(t, os.RemoveAll(filepath.Dir(file)))
	}
	for _, file := range slices.Concat(glob(t, examples, "*", "*.go"), glob(t, examples, "*", "*", "*.go")) {
		source, err := os.ReadFile(file)
		must(t, err)
		must(t, os.WriteFile(file, bytes.ReplaceAll(source, []byte(`"`+quernPath+"/examples/"), []byte(`"`+quernPath+"/released/examples/")), 0o644))
	}
	for _, directory := range promised {
		from, to := filepath.Join(tree, directory), filepath.Join(out, directory)
		must(t, os.MkdirAll(to, 0o755))
		for _, data := range glob(t, from, "testdata") {
			must(t, os.CopyFS(filepath.Join(to, "testdata"), os.DirFS(data)))
		}
		tests := parseTests(t, from)
		tests.dropEngineUsers()
		tests.write(t, to)
	}
	previous := glob(t, releasesDir, "*", "tests.tar.gz")
	for _, archive := range previous {
		must(t, os.Remove(archive))
	}
	pack(t, out, "tests.tar.gz")
}

func glob(t *testing.T, pattern ...string) []string {
	t.Helper()
	paths, err := filepath.Glob(filepath.Join(pattern...))
	must(t, err)
	return paths
}

// packageTests holds the external tests of one package.
type packageTests struct {
	positions *token.FileSet
	files     map[string]*ast.File
	// dropped has the names whose declarations need the engine, and PACKAGE.NAME for those of internal test files.
	dropped map[string]bool
}

func parseTests(t *testing.T, directory string) *packageTests {
	t.Helper()
	p := &packageTests{token.NewFileSet(), make(map[string]*ast.File), make(map[string]bool)}
	for _, name := range glob(t, directory, "*_test.go") {
		source, err := os.ReadFile(name)
		must(t, err)
		file, err := parser.ParseFile(p.positions, name, source, parser.ParseComments)
		must(t, err)
		switch {
		case bytes.HasPrefix(source, []byte("//go:build")):
		case strings.HasSuffix(file.Name.Name, "_test"):
			p.files[filepath.Base(name)] = file
		default:
			for _, d := range file.Decls {
				for _, name := range declaredNames(d) {
					p.dropped[file.Name.Name+"."+name] = true
				}
			}
		}
	}
	return p
}

// dropEngineUsers removes the declarations that need the engine, directly or through others. A type goes with its methods.
func (p *packageTests) dropEngineUsers() {
	for before := -1; before != len(p.dropped); {
		before = len(p.dropped)
		for _, file := range p.files {
			file.Decls = slices.DeleteFunc(file.Decls, func(d ast.Decl) bool {
				if !p.needsEngine(file, d) {
					return false
				}
				for _, name := range declaredNames(d) {
					p.dropped[name] = name != "_"
				}
				file.Comments = slices.DeleteFunc(file.Comments, func(c *ast.CommentGroup) bool { return c.End()+1 >= d.Pos() && c.Pos() < d.End() })
				return true
			})
		}
	}
}

func (p *packageTests) needsEngine(file *ast.File, d ast.Decl) bool {
	used := usedNames(file, d)
	return slices.ContainsFunc(slices.Collect(maps.Keys(used)), func(name string) bool { return p.dropped[name] }) ||
		slices.ContainsFunc(file.Imports, func(i *ast.ImportSpec) bool { return used[importName(i)] && isEngine(i) })
}

// write stores the files without the imports that they no longer use.
func (p *packageTests) write(t *testing.T, directory string) {
	t.Helper()
	for name, file := range p.files {
		used := usedNames(file, file.Decls...)
		if len(used) == 0 {
			continue
		}
		for _, d := range file.Decls {
			if group, ok := d.(*ast.GenDecl); ok {
				group.Specs = slices.DeleteFunc(group.Specs, func(s ast.Spec) bool {
					i, ok := s.(*ast.ImportSpec)
					return ok && (isEngine(i) || (importName(i) != "_" && !used[importName(i)]))
				})
			}
		}
		var source bytes.Buffer
		must(t, format.Node(&source, p.positions, file))
		must(t, os.WriteFile(filepath.Join(directory, name), source.Bytes(), 0o644))
	}
}

// plainRigs are the helpers of tests that know nothing of the engine.
var plainRigs = []string{"internal/test/rig/bubble", "internal/test/rig/smallregistry", "internal/test/rig/tier"}

func isEngine(i *ast.ImportSpec) bool {
	directory, ours := strings.CutPrefix(strings.Trim(i.Path.Value, `"`), quernPath+"/")
	return ours && !slices.Contains(promised, directory) && !slices.Contains(plainRigs, directory) && !strings.HasPrefix(directory, "messages/")
}

var majorVersion = regexp.MustCompile(`/v\d+$`)

func importName(i *ast.ImportSpec) string {
	if i.Name != nil {
		return i.Name.Name
	}
	return path.Base(majorVersion.ReplaceAllString(strings.Trim(i.Path.Value, `"`), ""))
}

// declaredNames returns the names that a declaration adds to its package. For a method, that is the name of its type.
func declaredNames(d ast.Decl) (names []string) {
	if f, ok := d.(*ast.FuncDecl); ok {
		if f.Recv != nil {
			for n := range ast.Preorder(f.Recv.List[0].Type) {
				if name, ok := n.(*ast.Ident); ok {
					return []string{name.Name}
				}
			}
		}
		return []string{f.Name.Name}
	}
	for _, s := range d.(*ast.GenDecl).Specs {
		switch s := s.(type) {
		case *ast.TypeSpec:
			names = append(names, s.Name.Name)
		case *ast.ValueSpec:
			for _, name := range s.Names {
				names = append(names, name.Name)
			}
		}
	}
	return names
}

// usedNames returns the names in some declarations that are not local, and each selection from a name as NAME.SELECTED.
func usedNames(file *ast.File, declarations ...ast.Decl) map[string]bool {
	used := make(map[string]bool)
	members := make(map[ast.Node]bool)
	visit := func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.ImportSpec:
			return false
		case *ast.FuncDecl:
			members[n.Name] = n.Recv != nil
		case *ast.SelectorExpr:
			members[n.Sel] = true
			if from, ok := n.X.(*ast.Ident); ok {
				used[from.Name+"."+n.Sel.Name] = true
			}
		case *ast.Ident:
			isLocal := n.Obj != nil && n.Obj != file.Scope.Lookup(n.Name) //nolint:staticcheck // types would need a build of the release's tests
			if !isLocal && !members[n] {
				used[n.Name] = true
			}
		}
		return true
	}
	for _, d := range declarations {
		ast.Inspect(d, visit)
	}
	return used
}
