package docscheck

import (
	"go/parser"
	"go/token"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/quern-io/quern/internal/test/repo/manual"
)

const engineNotice = "It is part of Quern's engine; programs do not import it."

// TestEnginePackagesAreLabeled checks that the first paragraph of each engine package's comment
// tells users not to import the package. Internal packages are exempt because the compiler already
// prevents such imports.
func TestEnginePackagesAreLabeled(t *testing.T) {
	t.Parallel()
	packages, err := manual.Packages(root)
	if err != nil {
		t.Fatal(err)
	}
	checked := 0
	for _, p := range packages {
		if p.Group() != manual.Engine || slices.Contains(strings.Split(p.Dir, "/"), "internal") {
			continue
		}
		checked++
		first, _, _ := strings.Cut(packageComment(t, p.Dir), "\n\n")
		if !strings.Contains(strings.Join(strings.Fields(first), " "), engineNotice) {
			t.Errorf("%s: the first paragraph of the package comment lacks the sentence %q", p.Dir, engineNotice)
		}
	}
	if checked == 0 {
		t.Error("found no engine packages")
	}
}

// packageComment returns the comment of the package in dir, or "" if the package has no comment.
func packageComment(t *testing.T, dir string) string {
	t.Helper()
	files, err := filepath.Glob(filepath.Join(root, dir, "*.go"))
	if err != nil {
		t.Fatal(err)
	}
	for _, file := range files {
		f, err := parser.ParseFile(token.NewFileSet(), file, nil, parser.PackageClauseOnly|parser.ParseComments)
		if err != nil {
			t.Fatal(err)
		}
		if f.Doc != nil && !strings.HasSuffix(file, "_test.go") {
			return f.Doc.Text()
		}
	}
	return ""
}
