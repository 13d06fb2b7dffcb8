package record_test

import (
	"go/ast"
	"go/parser"
	"go/token"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/quern-io/quern/actors/internal/record"
)

// TestEveryTableIsListed fails if the package declares a table that has no traits in tables.go.
func TestEveryTableIsListed(t *testing.T) {
	t.Parallel()
	names, err := filepath.Glob("*.go")
	if err != nil {
		t.Fatal(err)
	}
	var declared, listed []string
	for _, name := range names {
		file, err := parser.ParseFile(token.NewFileSet(), name, nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		for n := range ast.Preorder(file) {
			switch n := n.(type) {
			case *ast.ValueSpec:
				declared = appendTables(declared, n.Names...)
			case *ast.Ident:
				if name == "tables.go" && n.Name != "Tables" {
					listed = appendTables(listed, n)
				}
			}
		}
	}
	slices.Sort(declared)
	slices.Sort(listed)
	if !slices.Equal(declared, listed) {
		t.Errorf("the package declares %v, but tables.go lists %v", declared, listed)
	}

	all := record.Tables(0, 0)
	slices.Sort(all)
	if n := len(slices.Compact(all)); n != len(declared) {
		t.Errorf("%d tables have %d different first bytes", len(declared), n)
	}
}

func appendTables(tables []string, names ...*ast.Ident) []string {
	for _, id := range names {
		if strings.HasPrefix(id.Name, "Table") {
			tables = append(tables, id.Name)
		}
	}
	return tables
}
