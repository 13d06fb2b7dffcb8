package generate

import (
	"cmp"
	"fmt"
	"go/ast"
	"slices"
	"strings"
)

// describeTypes prints the parts that carry the comments of the package's structs to OpenAPI. They cover
// the structs that appear in the kind's public methods and feeds.
func (e *emitter) describeTypes(k *kind) {
	var types []*typeDecl
	for _, m := range k.methods {
		for _, t := range []*typ{m.request.typ, m.reply} {
			if t != nil && m.isPublic() {
				types = e.s.reach(types, t.expr)
			}
		}
	}
	for _, c := range k.collections {
		for _, entry := range c.entries {
			types = e.s.reach(types, entry)
		}
	}
	for _, t := range types {
		structure, ok := t.Type.(*ast.StructType)
		if !ok || t.TypeParams != nil || t.Assign.IsValid() {
			continue
		}
		about, fields := prose(t.doc), describeFields(structure)
		if about != "" || fields != "" {
			e.line("%s.DescribeType[%s, %s](%q, %s),", e.grains, k.goName, t.Name.Name, about, cmp.Or(fields, "nil"))
		}
	}
}

// reach adds the package's types that a value of type e can contain in JSON. e may be nil.
func (s *source) reach(types []*typeDecl, e ast.Expr) []*typeDecl {
	if e == nil {
		return types
	}
	ast.Inspect(e, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.SelectorExpr:
			return false // a type of another package
		case *ast.Field:
			if len(n.Names) == 0 || slices.ContainsFunc(n.Names, (*ast.Ident).IsExported) {
				types = s.reach(types, n.Type)
			}
			return false
		case *ast.Ident:
			if t := s.types[n.Name]; t != nil && !slices.Contains(types, t) {
				types = s.reach(append(types, t), t.Type)
			}
		}
		return true
	})
	return types
}

// describeFields returns a map literal with the comments of a struct's exported fields, or "" if they have none.
func describeFields(structure *ast.StructType) string {
	var entries strings.Builder
	for _, f := range structure.Fields.List {
		about := cmp.Or(prose(f.Doc), prose(f.Comment))
		for _, name := range f.Names {
			if about != "" && name.IsExported() {
				fmt.Fprintf(&entries, "%q: %q,\n", name.Name, about)
			}
		}
	}
	if entries.Len() == 0 {
		return ""
	}
	return "map[string]string{\n" + entries.String() + "}"
}
