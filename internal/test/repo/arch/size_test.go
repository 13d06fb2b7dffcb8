package arch

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// The limits on package actors may only fall. Code that holds no call belongs in a package under
// actors/internal, and a method belongs to the type that owns its state.
const (
	maxActorsLines    = 23_260 // of the files other than tests, with comments and blank lines
	maxRuntimeMethods = 130    // with those that the embedded inspector adds
)

func TestActorsStaysSmall(t *testing.T) {
	t.Parallel()

	lines, methods := measure(t, "actors", "Runtime")
	if lines > maxActorsLines {
		t.Errorf("package actors has %d lines, limit %d; move code that holds no call to actors/internal", lines, maxActorsLines)
	}
	_, embedded := measure(t, "actors/internal/inspect", "Inspector")
	count := len(methods)
	for _, name := range embedded {
		if ast.IsExported(name) {
			count++
		}
	}
	if count > maxRuntimeMethods {
		t.Errorf("Runtime has %d methods, limit %d; give a method to the type that owns its state", count, maxRuntimeMethods)
	}
	t.Logf("%d lines, and %d methods", lines, count)
}

// measure returns the number of lines in a package without its tests, and the methods of one of its types.
func measure(t *testing.T, dir, typeName string) (lines int, methods []string) {
	t.Helper()
	names, err := filepath.Glob(filepath.Join(root, dir, "*.go"))
	if err != nil {
		t.Fatal(err)
	}
	fset := token.NewFileSet()
	for _, name := range names {
		if strings.HasSuffix(name, "_test.go") {
			continue
		}
		file, err := parser.ParseFile(fset, name, nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		lines += fset.File(file.Pos()).LineCount()
		for _, decl := range file.Decls {
			f, ok := decl.(*ast.FuncDecl)
			if ok && f.Recv != nil && strings.TrimPrefix(types.ExprString(f.Recv.List[0].Type), "*") == typeName {
				methods = append(methods, f.Name.Name)
			}
		}
	}
	if len(methods) == 0 {
		t.Fatalf("%s has no type %s with methods", dir, typeName)
	}
	return lines, methods
}

// TestPartsDoNotImportTheRuntime includes the tests of the parts, which must use a fake shard. The compiler
// would allow an external test package to import actors.
func TestPartsDoNotImportTheRuntime(t *testing.T) {
	t.Parallel()

	module := modulePath(t)
	err := filepath.WalkDir(filepath.Join(root, "actors", "internal"), func(path string, _ fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(path, ".go") {
			return err
		}
		file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.ImportsOnly)
		if err != nil {
			return err
		}
		if slices.Contains(importsOf(t, file.Imports, module), "actors") {
			t.Errorf("%s must not import actors; use host.Shard, and package hosttest in tests", path)
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}
