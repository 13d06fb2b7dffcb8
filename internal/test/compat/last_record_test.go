//go:build system && released

package compat

import (
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
)

// TestRecordLast writes the directory last, with the interfaces that the release documents.
func TestRecordLast(t *testing.T) {
	last.write(t, "release", []byte(recorded+"\n"))
	last.write(t, "commands.txt", []byte(strings.Join(commandLine(t, program, tree), "\n")+"\n"))
	last.write(t, "routes.txt", []byte(strings.Join(recorded.routes(t, program), "\n")+"\n"))
	must(t, os.CopyFS(last.path("module"), os.DirFS(filepath.Join(tree, moduleDir))))

	p := programs{dir: t.TempDir()}
	p.collect(t)
	last.pack(t, p.dir, "programs.tar.gz")
	recordNames(t, p.source.String())
}

// manual returns the text of the release's pages for users. The upgrade page is left out, because it names what is gone.
func manual(t *testing.T) string {
	t.Helper()
	var text strings.Builder
	for _, pattern := range []string{"README.md", "docs/guide/*.md", "docs/reference/*.md"} {
		for _, page := range glob(t, tree, pattern) {
			if filepath.Base(page) != "upgrade.md" {
				text.WriteString(readFile(t, page))
			}
		}
	}
	return text.String()
}

// programs is a directory that can replace the directory examples.
type programs struct {
	dir string
	// source has the text of all its Go files.
	source strings.Builder
}

// collect adds the release's programs. Each Go listing of the manual is a whole program, or an excerpt from one of the others;
// see internal/test/repo/listings.
func (p *programs) collect(t *testing.T) {
	t.Helper()
	p.copy(t, "examples", ".", "*")
	for _, directory := range promised(t) { // these files must need no other test file
		for _, file := range glob(t, tree, directory, "example*_test.go") {
			p.add(t, path.Join("godoc", directory, filepath.Base(file)), readFile(t, file))
		}
	}
	whole := 0
	for _, listing := range fenced.FindAllStringSubmatch(manual(t), -1) {
		isProgram := listing[1] == "go" && strings.Contains(listing[2], "package main\n") && strings.Contains(listing[2], "func main()")
		if isProgram && !strings.Contains(p.source.String(), listing[2]) {
			whole++
			p.add(t, path.Join("listings", strconv.Itoa(whole), "main.go"), listing[2])
		}
	}

	// The tutorial's listings are from the project that "quern new" creates.
	p.copy(t, "internal/command/starter/page", "starter/page", "*")
	for _, file := range glob(t, tree, "internal/command/starter/*.go.txt") {
		p.add(t, path.Join("starter", strings.TrimSuffix(filepath.Base(file), ".txt")), readFile(t, file))
	}
	succeed(t, command(t, tree, "go", "run", "./cmd/quern-generate", filepath.Join(p.dir, "starter")))

	// The samples of the two generators cover more of their output than the examples do. Their tests are no promise.
	p.copy(t, protocSamples, "protoc", "*.go")
	for _, file := range glob(t, tree, "internal/test/declared/*.go") {
		if !strings.HasSuffix(file, "_test.go") {
			p.add(t, path.Join("declared", filepath.Base(file)), readFile(t, file))
		}
	}
}

// copy adds the files below a directory of the release whose names match a pattern.
func (p *programs) copy(t *testing.T, from, to, pattern string) {
	t.Helper()
	must(t, fs.WalkDir(os.DirFS(filepath.Join(tree, from)), ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		matches, err := path.Match(pattern, entry.Name())
		if matches {
			p.add(t, path.Join(to, name), readFile(t, filepath.Join(tree, from, name)))
		}
		return err
	}))
}

// add adds a file, unless it is a test with a build tag. Those tests need services and Quern's own test packages.
func (p *programs) add(t *testing.T, name, text string) {
	t.Helper()
	if strings.HasPrefix(text, "//go:build") {
		return
	}
	if path.Ext(name) == ".go" {
		text = strings.ReplaceAll(text, `"`+module+"/"+protocSamples, `"`+module+"/examples/protoc")
		p.source.WriteString(text)
	}
	file := filepath.Join(p.dir, name)
	must(t, os.MkdirAll(filepath.Dir(file), 0o755))
	must(t, os.WriteFile(file, []byte(text), 0o644))
}
