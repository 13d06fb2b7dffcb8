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
	"regexp"
	"slices"
	"strings"

	"github.com/quern-io/quern/internal/generate"
)

// sources holds the places from which a program is built, except those in downloaded modules and in the
// project's copy of Quern. It names directories and patterns instead of files, so that it also covers
// the files that do not exist yet.
type sources struct {
	modules  []listedModule
	packages []listedPackage
	// total counts all packages of the program, wherever they are.
	total int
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
		s.total++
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
	if !p.Module.Main && strings.HasSuffix(filepath.ToSlash(p.Module.Dir), "/"+ownCopy) {
		return
	}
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

// generate updates the generated code of the packages in the program's own modules. It returns the files that
// it has changed, and the generated files that record a kind that is gone.
func (s *sources) generate(warnings io.Writer) (changed, obsolete []string, problems error) {
	for _, p := range s.packages {
		if p.Module == nil || !p.Module.Main {
			continue
		}
		paths, err := generate.Refresh(warnings, p.Dir)
		changed = append(changed, paths...)
		if errors.As(err, new(generate.LostKindError)) {
			obsolete = append(obsolete, filepath.Join(p.Dir, generate.File))
		}
		problems = errors.Join(problems, err)
	}
	return changed, obsolete, problems
}

// compiledExtensions are the extensions of the files that the go command compiles.
var compiledExtensions = []string{".go", ".s", ".c", ".h", ".cc", ".cpp", ".syso"}

func isCompiled(name string) bool {
	ignored := name[0] == '.' || name[0] == '_' || strings.HasSuffix(name, "_test.go")
	return !ignored && slices.Contains(compiledExtensions, filepath.Ext(name))
}

// scratchFile matches the files that editors and file managers write although the user has saved nothing.
var scratchFile = regexp.MustCompile(`^(\.DS_Store|\.?#.*|\..*\.sw.|.*~)$`)

// scan returns the stamps of all sources. It stamps a directory before it reads it, so that the stamp
// misses no new file.
func (s *sources) scan() stamps {
	all := make(stamps)
	for _, m := range s.modules {
		all.add(m.GoMod)
		all.add(filepath.Join(m.Dir, "go.sum"))
	}
	for _, p := range s.packages {
		all.add(p.Dir)
		files, _ := os.ReadDir(p.Dir)
		for _, f := range files {
			if isCompiled(f.Name()) {
				all.add(filepath.Join(p.Dir, f.Name()))
			}
		}
		for _, pattern := range p.EmbedPatterns {
			all.addEmbedded(p.Dir, strings.TrimPrefix(pattern, "all:"))
		}
	}
	return all
}

// addEmbedded adds all that a pattern of go:embed matches, and the directories in which a match can appear.
func (s stamps) addEmbedded(dir, pattern string) {
	var matches []string
	elements := strings.Split(pattern, "/")
	for i := range elements {
		for _, parent := range matches {
			s.add(filepath.Join(dir, parent))
		}
		matches, _ = fs.Glob(os.DirFS(dir), strings.Join(elements[:i+1], "/")) // the build reports an invalid pattern
	}
	for _, match := range matches {
		_ = filepath.WalkDir(filepath.Join(dir, match), func(path string, _ fs.DirEntry, _ error) error {
			if !scratchFile.MatchString(filepath.Base(path)) {
				s.add(path)
			}
			return nil
		})
	}
}
