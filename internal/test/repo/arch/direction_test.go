package arch

import (
	"cmp"
	"go/ast"
	"go/types"
	"slices"
	"strings"
	"testing"
)

// coreParts are the file prefixes of the parts that reach features only through the lifecycle.
var coreParts = []string{"gate", "ownership", "residents"}

// directCalls lists the exceptions, with their reasons. Each is a need of one feature, for which an
// event would only be a second name.
var directCalls = map[string]string{
	"gate.failEncode uses sessions.takeBack":      "only sessions keep results outside the grain that is rolled back",
	"ownership.accept uses timers.Again":          "only a sweep repeats the internal call that an expired lease drops",
	"ownership.remainingWork uses waits.anySlow":  "the error of a drain names slow handlers as its cause",
	"ownership.startDraining uses waits.failSlow": "only slow handlers need a second turn, which a draining shard cannot give",
	"residents.startLoad uses mail.delaysLoads":   "only mail writes records for a grain that could not be loaded",
}

// checkDirection checks that the core parts use no function or field of a feature. It follows their
// calls through all other files, and stops only at the lifecycle.
func checkDirection(t *testing.T, p *actorsPackage) {
	t.Helper()
	features := p.features(t)
	methods := p.foreignMethods(features)
	bodies := make(map[types.Object]*ast.FuncDecl) // the functions that have not been reached
	var reached []*ast.FuncDecl
	for _, file := range p.files {
		for _, decl := range file.Decls {
			switch f, ok := decl.(*ast.FuncDecl); {
			case !ok, p.prefix(f.Pos()) == "lifecycle":
			case slices.Contains(coreParts, p.prefix(f.Pos())):
				reached = append(reached, f)
			default:
				bodies[p.info.Defs[f.Name]] = f
			}
		}
	}
	found := make(map[string]bool)
	for i := 0; i < len(reached); i++ {
		for n := range ast.Preorder(reached[i].Body) {
			id, _ := n.(*ast.Ident)
			used := p.info.Uses[id]
			if used == nil || used.Pkg() != p.pkg {
				continue
			}
			if p.belongsTo(features, used) {
				use := nameOf(p.info.Defs[reached[i].Name]) + " uses " + cmp.Or(methods[id], nameOf(used))
				found[use] = true
				if directCalls[use] == "" {
					t.Errorf("%s: %s, but a core part may reach a feature only through actors/lifecycle*.go", p.fset.Position(id.Pos()), use)
				}
			} else if bodies[used] != nil {
				reached = append(reached, bodies[used])
				delete(bodies, used)
			}
		}
	}
	for use := range directCalls {
		if !found[use] {
			t.Errorf("the exception %q is no longer needed; remove it", use)
		}
	}
}

// features returns the file prefixes of the features. A new part counts as a feature. A part in another
// package counts by the name of its field.
func (p *actorsPackage) features(t *testing.T) map[string]bool {
	t.Helper()
	features := map[string]bool{"polls": true} // its state is in another package
	for _, part := range p.fieldOwners(t) {
		prefix := p.prefix(part.Pos())
		features[prefix] = !slices.Contains(coreParts, prefix)
	}
	for _, holder := range []string{"activation", "lasting"} {
		for _, field := range fieldsOf(p.lookup(t, holder).Type()) {
			if isForeign(field) {
				features[field.Name()] = true
			}
		}
	}
	delete(features, "numbers") // counters that call no other part
	return features
}

// belongsTo reports whether an object is a function or a field of one of the features.
func (p *actorsPackage) belongsTo(features map[string]bool, object types.Object) bool {
	switch object := object.(type) {
	case *types.Func:
		return features[p.prefix(object.Pos())]
	case *types.Var:
		return object.IsField() && (features[p.prefix(object.Pos())] || (features[object.Name()] && isForeign(object)))
	default:
		return false
	}
}

// isForeign reports whether the type of a field is from another package. Those types are not loaded.
func isForeign(field types.Object) bool {
	return strings.Contains(field.Type().String(), "invalid type")
}

// foreignMethods finds the uses of the features in other packages, such as s.timers.Again. It maps the
// identifier of the field to the name "timers.Again".
func (p *actorsPackage) foreignMethods(features map[string]bool) map[*ast.Ident]string {
	methods := make(map[*ast.Ident]string)
	for _, file := range p.files {
		for n := range ast.Preorder(file) {
			method, ok := n.(*ast.SelectorExpr)
			if !ok {
				continue
			}
			field, ok := method.X.(*ast.SelectorExpr)
			if !ok || !features[field.Sel.Name] {
				continue
			}
			if used := p.info.Uses[field.Sel]; used != nil && isForeign(used) {
				methods[field.Sel] = field.Sel.Name + "." + method.Sel.Name
			}
		}
	}
	return methods
}

// nameOf returns the name of an object, preceded by its receiver's type if it is a method.
func nameOf(object types.Object) string {
	if f, ok := object.(*types.Func); ok && f.Signature().Recv() != nil {
		_, receiver, _ := strings.Cut(f.Signature().Recv().Type().String(), ".")
		return receiver + "." + f.Name()
	}
	return object.Name()
}
