package generate

import (
	"cmp"
	"errors"
	"fmt"
	"go/ast"
	"go/build"
	"go/build/constraint"
	"go/parser"
	"go/scanner"
	"go/token"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

const parseMode = parser.ParseComments | parser.SkipObjectResolution

// syntax holds the files of one package, without its generated file.
type syntax struct {
	dir, name string
	fset      *token.FileSet
	files     []*file     // the active ones come first, so that their declarations count
	tests     []*ast.File // only their names matter
	// constraint is the build constraint that the files of all kinds share, and that the generated file gets.
	constraint string
}

type file struct {
	*ast.File

	content    string
	constraint string // from its name and its //go:build line; empty if all builds have the file
	active     bool   // whether this platform builds it, or it has the constraint of the generated file
	invalid    error  // its first syntax error
}

// goFiles lists the Go files of a directory, except the generated file and files that Go always ignores.
func goFiles(dir string) (sources, tests []string, _ error) {
	entries, err := os.ReadDir(dir)
	for _, entry := range entries {
		switch name := entry.Name(); {
		case entry.IsDir() || !strings.HasSuffix(name, ".go") || name[0] == '.' || name[0] == '_' || name == File:
		case strings.HasSuffix(name, "_test.go"):
			tests = append(tests, filepath.Join(dir, name))
		default:
			sources = append(sources, filepath.Join(dir, name))
		}
	}
	return sources, tests, err
}

// usesGenerator reports whether a line in a directory's files looks like the mark of a kind, or that of TypeScript.
func usesGenerator(dir string) (bool, error) {
	paths, _, err := goFiles(dir)
	for _, path := range paths {
		content, err := os.ReadFile(path)
		if err != nil {
			return false, err
		}
		for line := range strings.Lines(string(content)) {
			line = strings.TrimSpace(line)
			if m, ok := parseMark(line); ok && (m.word == typeScriptMark || isKindMark(line)) {
				return true, nil
			}
		}
	}
	return false, err
}

func parse(dir string) (*syntax, error) {
	paths, tests, err := goFiles(dir)
	if err != nil {
		return nil, err
	}
	s := &syntax{dir: dir, fset: token.NewFileSet()}
	var all []*file
	for _, path := range paths {
		f, err := parseFile(s.fset, path)
		if err != nil {
			return nil, err
		}
		if f.constraint != "ignore" {
			all = append(all, f)
		}
	}
	s.constraint = sharedConstraint(all)
	for _, f := range all {
		f.active = f.active || f.constraint == s.constraint
		if !f.active {
			continue
		}
		if f.invalid != nil {
			return nil, fmt.Errorf("%w; correct the syntax first", f.invalid)
		}
		s.name = cmp.Or(s.name, f.Name.Name)
		if f.Name.Name != s.name {
			return nil, fmt.Errorf("%s: this file is in package %s, but another in its directory is in package %s; use one name", s.place(f.Package), f.Name.Name, s.name)
		}
		s.files = append(s.files, f)
	}
	for _, f := range all {
		if !f.active && f.invalid == nil && f.Name.Name == cmp.Or(s.name, f.Name.Name) {
			s.files = append(s.files, f)
		}
	}
	for _, path := range tests {
		if test, _ := parser.ParseFile(s.fset, path, nil, parseMode); test != nil && test.Name.Name == s.name {
			s.tests = append(s.tests, test)
		}
	}
	return s, nil
}

func parseFile(fset *token.FileSet, path string) (*file, error) {
	content, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	f := &file{content: string(content)}
	f.File, f.invalid = parser.ParseFile(fset, path, content, parseMode)
	if list, ok := errors.AsType[scanner.ErrorList](f.invalid); ok {
		f.invalid = list[0]
	}
	f.constraint = constraintOf(filepath.Base(path), f.File)
	built, err := build.Default.MatchFile(filepath.Split(path))
	f.active = built || err != nil // the parser or the compiler reports an invalid header
	return f, nil
}

// sharedConstraint returns the build constraint of the files that have kinds, if they all have the same one.
func sharedConstraint(files []*file) string {
	var all []string
	for _, f := range files {
		if len(kindMarks(f.File)) > 0 {
			all = append(all, f.constraint)
		}
	}
	if all = slices.Compact(all); len(all) == 1 {
		return all[0]
	}
	return ""
}

func constraintOf(name string, f *ast.File) string {
	var terms []constraint.Expr
	for _, group := range f.Comments {
		for _, c := range group.List {
			if c.Pos() > f.Package || !constraint.IsGoBuild(c.Text) {
				continue
			}
			if term, err := constraint.Parse(c.Text); err == nil {
				terms = append(terms, term)
			}
		}
	}
	// A word of the name is a constraint if the file is not built without it.
	stem, _, _ := strings.Cut(name, ".")
	words := strings.Split(stem, "_")[1:]
	for i, word := range words {
		without := build.Context{
			BuildTags: slices.Concat(words[:i], words[i+1:]),
			OpenFile:  func(string) (io.ReadCloser, error) { return io.NopCloser(strings.NewReader("package p")), nil },
		}
		if built, _ := without.MatchFile("", name); !built {
			terms = append(terms, &constraint.TagExpr{Tag: word})
		}
	}
	if len(terms) == 0 {
		return ""
	}
	all := terms[0]
	for _, term := range terms[1:] {
		all = &constraint.AndExpr{X: all, Y: term}
	}
	return all.String()
}

// place returns the file and the line of a position. The generated file stands in for a missing position.
func (s *syntax) place(at token.Pos) string {
	if !at.IsValid() {
		return filepath.Join(s.dir, File) + ":1"
	}
	p := s.fset.Position(at)
	return fmt.Sprintf("%s:%d", p.Filename, p.Line)
}

// fileAt returns the file of a position, or nil if it is not in s.files.
func (s *syntax) fileAt(at token.Pos) *file {
	for _, f := range s.files {
		if f.FileStart <= at && at <= f.FileEnd {
			return f
		}
	}
	return nil
}

// checkConstraint reports a declaration that the generated file needs, if some of its builds would lack it.
func (s *source) checkConstraint(at token.Pos, what string) {
	const problem = "%s, but its file has the build constraint %q, which %s lacks; move it to a file that all platforms build"
	switch f := s.fileAt(at); {
	case !f.active:
		s.report(at, problem, what, f.constraint, File)
	case f.constraint != "" && f.constraint != s.constraint: // the program may be only for this platform
		s.warn(at, problem, what, f.constraint, File)
	}
}
