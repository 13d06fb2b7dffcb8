package docscheck

import (
	"os"
	"path"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/quern-io/quern/internal/test/repo/manual"
)

// TestTreeMatchesThePackages checks that the page of the source tree names every package of the product, and
// only directories that exist.
func TestTreeMatchesThePackages(t *testing.T) {
	t.Parallel()
	named := readTree(t)
	for dir := range named {
		if _, err := os.Stat(filepath.Join(root, dir)); err != nil {
			t.Errorf("docs/internals/tree.md names %s: %v", dir, err)
		}
	}
	packages, err := manual.Packages(root)
	if err != nil {
		t.Fatal(err)
	}
	for _, p := range packages {
		inProduct := p.Group() == manual.Engine || p.Group() == manual.Public
		if inProduct && !named[p.Dir] {
			t.Errorf("docs/internals/tree.md lacks %s", p.Dir)
		}
	}
}

// readTree returns the directories in the tree. A line is indented by two spaces for each level, and
// begins with names that end in a slash.
func readTree(t *testing.T) map[string]bool {
	t.Helper()
	page, err := os.ReadFile(filepath.Join(root, "docs", "internals", "tree.md"))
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

// area matches a row of the architecture's table of areas, and captures its directories and its thousands of lines.
var area = regexp.MustCompile("(?m)^\\| (`[^|]+`) \\| (\\d+),000 \\|")

// TestSizesOfAreas checks the sizes on the architecture page. They may be off by a fifth, so that few changes must update them.
func TestSizesOfAreas(t *testing.T) {
	t.Parallel()
	rows := area.FindAllStringSubmatch(read(t, "docs/architecture.md"), -1)
	if len(rows) == 0 {
		t.Fatal("docs/architecture.md has no table of areas")
	}
	files := goFiles(t)
	for _, row := range rows {
		lines := 0
		for _, dir := range span.FindAllString(row[1], -1) {
			for _, file := range files {
				if strings.HasPrefix(file, strings.Trim(dir, "`")+"/") && !strings.HasSuffix(file, "_test.go") {
					lines += strings.Count(read(t, file), "\n")
				}
			}
		}
		thousands, err := strconv.Atoi(row[2])
		if err != nil {
			t.Fatal(err)
		}
		if stated := thousands * 1000; stated < lines*4/5 || stated > lines*6/5 {
			t.Errorf("docs/architecture.md says that %s has %d lines, but it has %d", row[1], stated, lines)
		}
	}
}
