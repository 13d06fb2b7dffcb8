package arch

import (
	"go/ast"
	"go/types"
	"slices"
	"testing"
)

// callBuilders are the prefixes of the files that may build calls. A feature that needs a turn
// implements the interface work instead.
var callBuilders = []string{"call", "commands", "operation", "work"}

// checkCalls checks who builds calls, and who changes their work.
func checkCalls(t *testing.T, p *actorsPackage) {
	t.Helper()
	p.confine(t, p.member(t, "callPool", "get"), callBuilders...)
	call := p.lookup(t, "call")
	needs, work := p.member(t, "call", "needs"), p.member(t, "call", "work")
	for _, file := range p.files {
		here := p.prefix(file.Pos())
		for n := range ast.Preorder(file) {
			if p.creates(n) == call && here != "call" {
				t.Errorf("%s: only callPool.get may create a call", p.fset.Position(n.Pos()))
			}
			assigned := p.assigns(n)
			if (slices.Contains(assigned, needs) || slices.Contains(assigned, work)) && here != "work" {
				t.Errorf("%s: only actors/work.go may change the work of a call", p.fset.Position(n.Pos()))
			}
		}
	}
}

// checkWaitQueues checks that only waitQueue changes the counts of waiting calls.
func checkWaitQueues(t *testing.T, p *actorsPackage) {
	t.Helper()
	for _, name := range []string{"waitQueue", "waitCount", "nodeWaitCount"} {
		for _, field := range fieldsOf(p.lookup(t, name).Type()) {
			p.confine(t, field, "waitqueue")
		}
	}
	p.confine(t, p.member(t, "waitCount", "add"), "waitqueue")
	p.confine(t, p.member(t, "waitQueue", "push"), "waitqueue")
	p.confine(t, p.lookup(t, "newWaitCount"), "shard")
}

// creates returns the named type of a composite literal or of a call of new, and nil for other nodes.
func (p *actorsPackage) creates(n ast.Node) types.Object {
	var created ast.Expr
	switch n := n.(type) {
	case *ast.CompositeLit:
		created = n.Type
	case *ast.CallExpr:
		if f, ok := n.Fun.(*ast.Ident); ok && f.Name == "new" {
			created = n.Args[0]
		}
	}
	id, _ := created.(*ast.Ident)
	return p.info.Uses[id]
}

// assigns returns the fields to which a node assigns.
func (p *actorsPackage) assigns(n ast.Node) (fields []types.Object) {
	statement, ok := n.(*ast.AssignStmt)
	if !ok {
		return nil
	}
	for _, target := range statement.Lhs {
		if field, ok := target.(*ast.SelectorExpr); ok {
			fields = append(fields, p.info.Uses[field.Sel])
		}
	}
	return fields
}

// confine checks that only the files with the given prefixes use an object.
func (p *actorsPackage) confine(t *testing.T, object types.Object, prefixes ...string) {
	t.Helper()
	for id, used := range p.info.Uses {
		if used == object && !slices.Contains(prefixes, p.prefix(id.Pos())) {
			t.Errorf("%s: only the files %v may use %s", p.fset.Position(id.Pos()), prefixes, nameOf(object))
		}
	}
}

// lookup returns an object that the package declares.
func (p *actorsPackage) lookup(t *testing.T, name string) types.Object {
	t.Helper()
	object := p.pkg.Scope().Lookup(name)
	if object == nil {
		t.Fatalf("package actors does not declare %s", name)
	}
	return object
}

// member returns a field or a method of a type.
func (p *actorsPackage) member(t *testing.T, of, name string) types.Object {
	t.Helper()
	object, _, _ := types.LookupFieldOrMethod(p.lookup(t, of).Type(), true, p.pkg, name)
	if object == nil {
		t.Fatalf("%s has no field or method %s", of, name)
	}
	return object
}
