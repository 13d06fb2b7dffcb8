package manual

import (
	"errors"
	"fmt"
	"go/ast"
	"go/build"
	"go/constant"
	"go/parser"
	"go/token"
	"go/types"
	"path/filepath"
	"strings"
)

// module is the path of the module whose code is read.
const module = "github.com/quern-io/quern"

// A source looks up the module's types and constants, including unexported ones, by parsing the
// module's files. The lookups are fast because nothing is built.
type source struct {
	root     string
	files    *token.FileSet
	packages map[string]*types.Package
}

func newSource(root string) *source {
	return &source{root, token.NewFileSet(), make(map[string]*types.Package)}
}

// durations is the part of package time that is needed to evaluate constants.
const durations = `package time
type Duration int64
const (
	Nanosecond  Duration = 1
	Microsecond = 1000 * Nanosecond
	Millisecond = 1000 * Microsecond
	Second      = 1000 * Millisecond
	Minute      = 60 * Second
	Hour        = 60 * Minute
)`

var errForeign = errors.New("manual: external and generated packages are not loaded")

// Import implements types.Importer.
func (s *source) Import(path string) (*types.Package, error) {
	if known := s.packages[path]; known != nil {
		return known, nil
	}
	var files []*ast.File
	switch {
	case path == "time":
		file, err := parser.ParseFile(s.files, "time.go", durations, parser.SkipObjectResolution)
		if err != nil {
			return nil, err
		}
		files = append(files, file)
	case path != module && !strings.HasPrefix(path, module+"/"), strings.HasPrefix(path, module+"/messages/"):
		return nil, errForeign
	default:
		folder := filepath.Join(s.root, strings.TrimPrefix(path, module))
		found, err := build.ImportDir(folder, 0)
		if err != nil {
			return nil, err
		}
		for _, name := range found.GoFiles {
			file, err := parser.ParseFile(s.files, filepath.Join(folder, name), nil, parser.SkipObjectResolution)
			if err != nil {
				return nil, err
			}
			files = append(files, file)
		}
	}
	// Ignore type errors, because other modules and generated code are not loaded.
	check := types.Config{Importer: s, IgnoreFuncBodies: true, Error: func(error) {}}
	p, _ := check.Check(path, s.files, files, nil)
	s.packages[path] = p
	return p, nil
}

// find looks up a declaration in the package in the given directory, which is relative to the
// module's root.
func (s *source) find(folder, name string) (types.Object, error) {
	p, err := s.Import(strings.TrimSuffix(module+"/"+folder, "/"))
	if err != nil {
		return nil, err
	}
	found := p.Scope().Lookup(name)
	if found == nil {
		return nil, fmt.Errorf("%s does not declare %s", folder, name)
	}
	return found, nil
}

// constant returns the value of a constant.
func (s *source) constant(folder, name string) (constant.Value, error) {
	found, err := s.find(folder, name)
	if err != nil {
		return nil, err
	}
	c, ok := found.(*types.Const)
	if !ok {
		return nil, fmt.Errorf("%s.%s is not a constant", folder, name)
	}
	return c.Val(), nil
}

// number returns the value of an integer constant.
func (s *source) number(folder, name string) (int64, error) {
	value, err := s.constant(folder, name)
	if err != nil {
		return 0, err
	}
	n, exact := constant.Int64Val(constant.ToInt(value))
	if !exact {
		return 0, fmt.Errorf("%s.%s is not an integer", folder, name)
	}
	return n, nil
}
