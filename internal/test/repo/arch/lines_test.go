package arch

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// TestPlainLines checks that no Go file, including the tests, has a line that packs several steps.
func TestPlainLines(t *testing.T) {
	t.Parallel()

	fset := token.NewFileSet()
	err := filepath.WalkDir(root, func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if d.IsDir() {
			return skipFolder(path, d.Name())
		}
		if !strings.HasSuffix(path, ".go") {
			return nil
		}
		file, err := parser.ParseFile(fset, path, nil, parser.ParseComments|parser.SkipObjectResolution)
		if err != nil || ast.IsGenerated(file) {
			return err
		}
		for n := range ast.Preorder(file) {
			if problem := packed(n); problem != "" {
				t.Errorf("%s: %s", fset.Position(n.Pos()), problem)
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}

func TestPacked(t *testing.T) {
	t.Parallel()

	for statement, want := range map[string]bool{
		"if w.Wait(); err != nil {}":          true,
		"if ok {} else if n++; n > 1 {}":      true,
		"switch c <- 1; n {}":                 true,
		"switch f(); v.(type) {}":             true,
		"a.x, a.y, b.z = 1, 2, 3":             true,
		"if a.x, a.y, a.z = 1, 2, 3; true {}": true,
		"if a.x = 1; ok {}":                   true,
		"if n += 2; n > 9 {}":                 true,
		"if a.x, err = f(); err != nil {}":    false,
		"if err := f(); err != nil {}":        false,
		"a.x, a.y = a.y, a.x":                 false,
		"a.x, a.y, a.z = f()":                 false,
	} {
		function, err := parser.ParseExpr("func() {" + statement + "}")
		if err != nil {
			t.Fatal(err)
		}
		got := false
		for n := range ast.Preorder(function) {
			got = got || packed(n) != ""
		}
		if got != want {
			t.Errorf("%s: refused = %t, want %t", statement, got, want)
		}
	}
}

// packed describes how a statement is packed, or returns "" if it is plain.
func packed(n ast.Node) string {
	var header ast.Stmt
	switch n := n.(type) {
	case *ast.IfStmt:
		header = n.Init
	case *ast.SwitchStmt:
		header = n.Init
	case *ast.TypeSwitchStmt:
		header = n.Init
	case *ast.AssignStmt:
		fields := 0
		for _, target := range n.Lhs {
			if _, ok := target.(*ast.SelectorExpr); ok {
				fields++
			}
		}
		if fields >= 3 && len(n.Rhs) > 1 {
			return "the statement assigns three or more fields; assign each on its own line"
		}
	}
	if hidesEffect(header) {
		return "the header has a statement that only has a side effect; put it on its own line"
	}
	return ""
}

// hidesEffect reports whether the statement in a header does anything but give a variable a new value.
func hidesEffect(header ast.Stmt) bool {
	switch header := header.(type) {
	case nil:
		return false
	case *ast.AssignStmt:
		setsVariable := slices.ContainsFunc(header.Lhs, func(target ast.Expr) bool {
			_, ok := target.(*ast.Ident)
			return ok
		})
		return !setsVariable || (header.Tok != token.DEFINE && header.Tok != token.ASSIGN)
	default:
		return true
	}
}
