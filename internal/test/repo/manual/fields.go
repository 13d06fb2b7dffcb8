package manual

import (
	"fmt"
	"go/ast"
	"go/build"
	"go/parser"
	"go/token"
	"path/filepath"
	"strings"
)

// fieldTable returns a generator for a table of a struct's exported fields, each with the first
// sentence of its comment.
func fieldTable(folder, name string) func(*source) (string, error) {
	return func(s *source) (string, error) {
		fields, err := s.fields(folder, name)
		if err != nil {
			return "", err
		}
		rows := [][]string{{"field", ""}}
		for _, f := range fields.List {
			for _, named := range f.Names {
				if !named.IsExported() {
					continue
				}
				says := strings.TrimSuffix(links.Replace(firstSentence(f.Doc.Text())), ".")
				for _, begin := range []string{named.Name + " ", named.Name + ", ", "is ", "are "} {
					says = strings.TrimPrefix(says, begin)
				}
				rows = append(rows, []string{code(named.Name), says})
			}
		}
		return table(rows...), nil
	}
}

// fields returns the fields of a struct, with their comments.
func (s *source) fields(folder, name string) (*ast.FieldList, error) {
	folder = filepath.Join(s.root, folder)
	found, err := build.ImportDir(folder, 0)
	if err != nil {
		return nil, err
	}
	for _, file := range found.GoFiles {
		parsed, err := parser.ParseFile(token.NewFileSet(), filepath.Join(folder, file), nil, parser.ParseComments|parser.SkipObjectResolution)
		if err != nil {
			return nil, err
		}
		for _, d := range parsed.Decls {
			declared, ok := d.(*ast.GenDecl)
			if !ok {
				continue
			}
			for _, spec := range declared.Specs {
				if t, ok := spec.(*ast.TypeSpec); ok && t.Name.Name == name {
					if of, ok := t.Type.(*ast.StructType); ok {
						return of.Fields, nil
					}
				}
			}
		}
	}
	return nil, fmt.Errorf("%s declares no struct %s", folder, name)
}
