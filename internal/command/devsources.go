package command

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"github.com/quern-io/quern/internal/generate"
)

// sources holds the places from which a program is built, except those in downloaded modules. It names
// directories and patterns instead of files, so that it also covers the files that do not exist yet.
type sources struct {
	modules  []listedModule
	packages []listedPackage
}

// listedPackage and listedModule hold the output of go list.
type (
	listedPackage struct {
		ImportPath, Dir string
		EmbedPatterns   []string
		Standard        bool
		Module          *listedModule
	}
	listedModule struct {
		Path, Dir, GoMod, Version string
		Main                      bool
		Replace                   *listedModule
	}
)

func (m *listedModule) isLocal() bool { return m.Main || (m.Replace != nil && m.Replace.Version == "") }

// listSources finds the sources of a main package.
func listSources(ctx context.Context, main string) (*sources, error) {
	var problems bytes.Buffer
	list := exec.CommandContext(ctx, "go", "list", "-e", "-deps", "-json=ImportPath,Dir,EmbedPatterns,Standard,Module", "--", main)
	list.Stderr = &problems
	out, _ := list.Output() // an error leaves the output empty
	s := new(sources)
	var missing []string
	for all := json.NewDecoder(bytes.NewReader(out)); all.More(); {
		var p listedPackage
		if err := all.Decode(&p); err != nil {
			return nil, fmt.Errorf("reading the output of go list: %w", err)
		}
		switch {
		case p.Standard:
		case p.Module == nil:
			missing = append(missing, p.ImportPath)
		case p.Module.isLocal():
			s.add(p)
		}
	}
	if len(s.packages) == 0 {
		return nil, fmt.Errorf("%s is not a package of a Go module; run this command in your program's directory. %s", main, oneLine(problems.String()))
	}
	for _, path := range missing {
		s.expect(path)
	}
	return s, nil
}

func (s *sources) add(p listedPackage) {
	s.packages = append(s.packages, p)
	if !slices.ContainsFunc(s.modules, func(m listedModule) bool { return m.Path == p.Module.Path }) {
		s.modules = append(s.modules, *p.Module)
	}
}

// expect adds the directory in which an imported package that has no files yet would appear.
func (s *sources) expect(path string) {
	for _, m := range s.modules {
		if rest, ok := strings.CutPrefix(path, m.Path+"/"); ok {
			s.packages = append(s.packages, listedPackage{Dir: filepath.Join(m.Dir, rest)})
		}
	}
}

// generate updates the generated code of the packages in the program's own modules.
func (s *sources) generate(warnings io.Writer) error {
	var problems []error
	for _, p := range s.packages {
		if p.Module != nil && p.Module.Main {
			problems = append(problems, generate.Refresh(warnings, p.Dir))
		}
	}
	return errors.Join(problems...)
}

// compiledExtensions are the extensions of the files that the go command compiles.
var compiledExtensions = []string{".go", ".s", ".c", ".h", ".cc", ".cpp", ".syso"}

// fingerprint returns a text that changes with any of the sources. A file that cannot be read counts as absent.
func (s *sources) fingerprint() string {
	var b strings.Builder
	for _, m := range s.modules {
		describeFile(&b, m.GoMod)
		describeFile(&b, filepath.Join(m.Dir, "go.sum"))
	}
	for _, p := range s.packages {
		files, _ := os.ReadDir(p.Dir)
		for _, f := range files {
			if slices.Contains(compiledExtensions, filepath.Ext(f.Name())) && !strings.HasSuffix(f.Name(), "_test.go") {
				describeFile(&b, filepath.Join(p.Dir, f.Name()))
			}
		}
		for _, pattern := range p.EmbedPatterns {
			describeEmbedded(&b, p.Dir, strings.TrimPrefix(pattern, "all:"))
		}
	}
	return b.String()
}

func describeEmbedded(to io.Writer, dir, pattern string) {
	matches, _ := fs.Glob(os.DirFS(dir), pattern) // the build reports an invalid pattern
	for _, match := range matches {
		_ = filepath.WalkDir(filepath.Join(dir, match), func(path string, _ fs.DirEntry, _ error) error {
			describeFile(to, path)
			return nil
		})
	}
}

func describeFile(to io.Writer, path string) {
	if info, err := os.Stat(path); err == nil && !info.IsDir() {
		fmt.Fprintln(to, path, info.Size(), info.ModTime().UnixNano())
	}
}
