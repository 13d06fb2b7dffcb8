package arch

import (
	"errors"
	"go/ast"
	"go/build"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// TestMain completes build.Default before the parallel tests read it.
func TestMain(m *testing.M) {
	if build.Default.GOROOT == "" { // the test was built with -trimpath
		// go test puts GOROOT/bin first in the path.
		build.Default.GOROOT = filepath.Dir(filepath.SplitList(os.Getenv("PATH"))[0])
	}
	m.Run()
}

// TestParts enforces the rules for the parts of a shard. The package comment of actors states
// those rules. The test finds the parts in the code, so a new part is checked as soon as the part
// is added to the shard.
func TestParts(t *testing.T) {
	t.Parallel()

	p := loadActors(t)
	checkFields(t, p)
	checkPosts(t, p)
	checkApply(t, p)
	checkEffects(t, p)
	checkDirection(t, p)
	checkCalls(t, p)
	checkWaitQueues(t, p)
	checkAdmission(t, p)
}

// checkApply checks that only effects.run passes a command to a state. The type State is not loaded, so the
// check looks for calls of any method named Apply that takes at least three arguments. For a batch,
// shard.runHandler calls a kind.Bound instead, and messageMethod is the Bound of a kind that has none.
func checkApply(t *testing.T, p *actorsPackage) {
	t.Helper()
	var sites []string
	for _, file := range p.files {
		within := ""
		for n := range ast.Preorder(file) {
			if f, ok := n.(*ast.FuncDecl); ok {
				within = nameOf(p.info.Defs[f.Name])
			}
			call, ok := n.(*ast.CallExpr)
			if !ok || len(call.Args) < 3 {
				continue
			}
			if method, ok := call.Fun.(*ast.SelectorExpr); ok && method.Sel.Name == "Apply" {
				sites = append(sites, within+" calls "+types.ExprString(method))
			}
		}
	}
	slices.Sort(sites)
	want := []string{
		"effects.run calls g.state.Apply",
		"messageMethod.Apply calls s.Apply",
		"shard.runHandler calls r.method.code.Apply",
	}
	if !slices.Equal(sites, want) {
		t.Errorf("got the calls %q, want %q; use shard.runHandler", sites, want)
	}
}

// checkEffects checks that only effects.go touches what a handler has changed. Other code may only give an
// effects its turn.
func checkEffects(t *testing.T, p *actorsPackage) {
	t.Helper()
	fields := fieldsOf(p.pkg.Scope().Lookup("effects").Type())
	for id, used := range p.info.Uses {
		field, _ := used.(*types.Var)
		if slices.Contains(fields, field) && id.Name != "turn" && p.prefix(id.Pos()) != "effects" {
			t.Errorf("%s: field effects.%s is private to effects.go; call a method instead", p.fset.Position(id.Pos()), id.Name)
		}
	}
}

// checkFields checks that only the files of a part access that part's fields.
func checkFields(t *testing.T, p *actorsPackage) {
	t.Helper()
	owners, names := p.fieldOwners(t), make(map[string]bool)
	for field := range owners {
		names[field.Name()] = true
	}
	for _, file := range p.files {
		here := p.prefix(file.Pos())
		ast.Inspect(file, func(n ast.Node) bool {
			switch n := n.(type) {
			case *ast.Ident:
				if part := owners[p.info.Uses[n]]; part != nil && p.prefix(part.Pos()) != here {
					t.Errorf("%s: field %s.%s is private to the files of the part %q; call a method instead",
						p.fset.Position(n.Pos()), part.Name(), n.Name, p.prefix(part.Pos()))
				}
			case *ast.SelectorExpr:
				if p.info.Uses[n.Sel] == nil && names[n.Sel.Name] {
					t.Errorf("%s: cannot tell whether %s is a field of a part; declare the type of its operand", p.fset.Position(n.Pos()), n.Sel)
				}
			}
			return true
		})
	}
}

// checkPosts checks that no part of an activation posts events directly to the shard's mailbox. An
// event posted that way could arrive late, and would then run in the next activation.
func checkPosts(t *testing.T, p *actorsPackage) {
	t.Helper()
	post, _, _ := types.LookupFieldOrMethod(p.pkg.Scope().Lookup("mailbox").Type(), true, p.pkg, "post")
	if post == nil {
		t.Fatal("mailbox has no method post")
	}
	for _, part := range p.partsOf(t, "activation") {
		for method := range part.Methods() {
			for id, used := range p.info.Uses {
				if used == post && method.Scope().Contains(id.Pos()) {
					t.Errorf("%s: %s.%s posts to the mailbox; use activation.post", p.fset.Position(id.Pos()), part.Obj().Name(), method.Name())
				}
			}
		}
	}
}

// actorsPackage is the type-checked non-test code of package actors.
type actorsPackage struct {
	fset  *token.FileSet
	files []*ast.File
	pkg   *types.Package
	info  *types.Info
}

func loadActors(t *testing.T) *actorsPackage {
	t.Helper()
	p := &actorsPackage{fset: token.NewFileSet(), info: &types.Info{
		Defs: make(map[*ast.Ident]types.Object),
		Uses: make(map[*ast.Ident]types.Object),
	}}
	names, err := filepath.Glob(filepath.Join(root, "actors", "*.go"))
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range names {
		if strings.HasSuffix(name, "_test.go") {
			continue
		}
		file, err := parser.ParseFile(p.fset, name, nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		p.files = append(p.files, file)
	}
	// Most imports are left out, which causes type errors that do not matter here.
	config := types.Config{Importer: fewImports{importer.ForCompiler(p.fset, "source", nil)}, Error: func(error) {}}
	p.pkg, _ = config.Check("actors", p.fset, p.files, p.info)
	return p
}

// sourceImports are the packages whose generic code returns types of package actors. Loading only
// these packages keeps the test fast, even if the build cache is empty.
var sourceImports = map[string]bool{"cmp": true, "iter": true, "maps": true, "slices": true, "sync/atomic": true}

// fewImports is an importer that imports the packages in sourceImports, and fails for all others.
type fewImports struct{ source types.Importer }

func (f fewImports) Import(path string) (*types.Package, error) {
	if !sourceImports[path] {
		return nil, errors.ErrUnsupported
	}
	return f.source.Import(path)
}

// prefix returns the name of the file at pos, up to the first underscore or dot.
func (p *actorsPackage) prefix(pos token.Pos) string {
	name := filepath.Base(p.fset.Position(pos).Filename)
	return name[:strings.IndexAny(name, "_.")]
}

// partsOf returns the types of the fields that the named struct holds by value.
func (p *actorsPackage) partsOf(t *testing.T, name string) (parts []*types.Named) {
	t.Helper()
	holder := p.pkg.Scope().Lookup(name)
	if holder == nil {
		t.Fatalf("package actors has no type %s", name)
	}
	for _, field := range fieldsOf(holder.Type()) {
		if part, ok := field.Type().(*types.Named); ok {
			parts = append(parts, part)
		}
	}
	if len(parts) == 0 {
		t.Fatalf("%s has no parts", name)
	}
	return parts
}

// fieldOwners maps each field of a part to the part's type.
func (p *actorsPackage) fieldOwners(t *testing.T) map[types.Object]*types.TypeName {
	t.Helper()
	ownership, ok := p.pkg.Scope().Lookup("ownership").Type().(*types.Named)
	if !ok {
		t.Fatal("ownership is not a named type")
	}
	owners := make(map[types.Object]*types.TypeName)
	for _, part := range slices.Concat(p.partsOf(t, "activation"), p.partsOf(t, "lasting"), []*types.Named{ownership}) {
		for _, field := range fieldsOf(part) {
			owners[field] = part.Obj()
		}
	}
	return owners
}

func fieldsOf(of types.Type) []*types.Var {
	if s, ok := of.Underlying().(*types.Struct); ok {
		return slices.Collect(s.Fields())
	}
	return nil
}
