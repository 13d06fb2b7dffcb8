package docscheck

import (
	"os"
	"path"
	"path/filepath"
	"strings"
	"testing"

	"github.com/quern-io/quern/internal/test/repo/manual"
)

// TestTreeMatchesThePackages checks that the architecture page names every package of the product, and
// only directories that exist.
func TestTreeMatchesThePackages(t *testing.T) {
	t.Parallel()
	named := readTree(t)
	for dir := range named {
		if _, err := os.Stat(filepath.Join(root, dir)); err != nil {
			t.Errorf("the tree in docs/architecture.md names %s: %v", dir, err)
		}
	}
	packages, err := manual.Packages(root)
	if err != nil {
		t.Fatal(err)
	}
	for _, p := range packages {
		inProduct := p.Group() == manual.Engine || p.Group() == manual.Public
		if inProduct && !named[p.Dir] {
			t.Errorf("the tree in docs/architecture.md lacks %s", p.Dir)
		}
	}
}

// readTree returns the directories in the tree. A line is indented by two spaces for each level, and
// begins with names that end in a slash.
func readTree(t *testing.T) map[string]bool {
	t.Helper()
	page, err := os.ReadFile(filepath.Join(root, "docs", "architecture.md"))
	if err != nil {
		t.Fatal(err)
	}
	_, tree, _ := strings.Cut(string(page), "## The tree\n\n```text\n")
	tree, _, _ = strings.Cut(tree, "```")

	named := map[string]bool{".": true}
	parents := make(map[int]string) // by the indentation of their children
	for line := range strings.Lines(tree) {
		indent := len(line) - len(strings.TrimLeft(line, " "))
		for name := range strings.FieldsSeq(line) {
			if !strings.HasSuffix(name, "/") {
				break
			}
			dir := path.Join(parents[indent], name)
			named[dir] = true
			parents[indent+2] = dir
		}
	}
	return named
}
