package docscheck

import (
	"go/doc/comment"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// TestOverviewsQuoteExamples checks that each listing in the comments of the main packages is an excerpt
// from the package's examples or from examples/wallet. In a terminal, go doc shows only these listings.
func TestOverviewsQuoteExamples(t *testing.T) {
	t.Parallel()
	for _, dir := range []string{".", "grains", "grains/grainstest", "serve", "workflow"} {
		examples := readExamples(t, "examples/wallet/*.go") + readExamples(t, dir+"/example*_test.go")
		listings := 0
		for _, block := range new(comment.Parser).Parse(packageComment(t, dir)).Content {
			code, ok := block.(*comment.Code)
			if !ok {
				continue
			}
			listings++
			if !strings.Contains(examples, asListing(code.Text)) {
				t.Errorf("%s: no example contains this listing:\n%s", dir, code.Text)
			}
		}
		if listings == 0 {
			t.Errorf("%s: the package comment has no listing", dir)
		}
	}
}

// readExamples returns the files that match a pattern, in the form of asListing.
func readExamples(t *testing.T, pattern string) string {
	t.Helper()
	files, err := filepath.Glob(filepath.Join(root, pattern))
	if err != nil {
		t.Fatal(err)
	}
	var all strings.Builder
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		all.Write(text)
	}
	return asListing(all.String())
}

// asListing returns code without indentation, and as if it were in package wallet.
func asListing(code string) string {
	return strings.NewReplacer("\t", "", "wallet.", "").Replace(code)
}
