package generate

import (
	"cmp"
	"go/ast"
	"go/token"
	"slices"
	"strconv"
	"strings"
)

// A kind is a struct with the mark "kind".
type kind struct {
	*typeDecl

	goName       string
	name         string // for callers and the store
	about        string
	methods      []*method // in the order of the source
	dependencies []field   // ordered by name
	collections  []collection
}

// A collection is a package-level variable that holds a table or a feed.
type collection struct {
	variable string
	entries  []ast.Expr // the type of a feed's entries
}

// read returns the package's kinds.
func (s *source) read() ([]*kind, error) {
	var kinds []*kind
	for _, t := range s.order {
		marks, about := s.takeMarks(t.doc)
		if !marks.has("kind") {
			s.allowMarks(marks, "a type without //quern:kind")
			continue
		}
		s.allowMarks(marks, "a kind", "kind", "name")
		k := &kind{typeDecl: t, goName: t.Name.Name, name: storedName(t.Name.Name, marks), about: about}
		if _, ok := t.Type.(*ast.StructType); !ok || t.TypeParams != nil || t.Assign.IsValid() {
			s.report(t.Pos(), "%s cannot be a kind; declare it as a struct without type parameters", k.goName)
		}
		s.readMethods(k)
		s.readCollections(k)
		kinds = append(kinds, k)
	}
	s.reportUnreadMarks()
	s.checkNames(kinds)
	return kinds, s.err()
}

func (s *source) readMethods(k *kind) {
	reported := len(s.problems)
	for _, decl := range s.methods[k.goName] {
		s.refuseDotImports(decl)
		switch m := s.readMethod(decl); {
		case m == nil:
		case s.unbuilt[s.fileAt(m.at)]:
			s.report(m.at, "%s is %s, but its file has a build constraint; move it to a file that all platforms build", m.goName, m.role)
		default:
			k.methods = append(k.methods, m)
		}
	}
	if len(s.problems) > reported {
		return // further errors would only follow from these
	}
	for _, m := range k.methods {
		s.addDependencies(k, m)
		switch m.role {
		case roleResult:
			s.linkResult(k, m)
		case roleRefusal:
			s.linkRefusal(k, m)
		default:
		}
	}
	for _, decl := range s.methods[k.goName] {
		s.checkNearMiss(k, decl.Name)
	}
	if len(k.with(roleWrite, roleSlow, roleRead)) == 0 {
		s.report(k.Pos(), "%s has no handlers; add an exported method whose first parameter is a *grains.Turn or a *grains.View", k.goName)
	}
	slices.SortFunc(k.dependencies, func(a, b field) int { return cmp.Compare(a.name, b.name) })
}

// checkNearMiss reports a method that has the name of a receiver of results or refusals, but is not one.
func (s *source) checkNearMiss(k *kind, name *ast.Ident) {
	i := slices.IndexFunc(k.methods, func(m *method) bool { return m.goName == name.Name })
	switch {
	case i < 0 && s.selected[name.Name]:
		return // a helper
	case i >= 0 && (k.methods[i].role == roleResult || k.methods[i].role == roleRefusal || k.methods[i].marks.has("name")):
		return
	}
	const remedy = "%s is named like a receiver for %s, but is not one; give it the parameters (t *grains.Turn, r grains.%s), or another name"
	if task := k.find(name.Name, "Done", roleTask); task != nil {
		s.report(name.Pos(), remedy, name.Name, task.goName, "Result["+text(task.request.typ)+", "+text(task.reply)+"]")
	}
	if write := k.find(name.Name, "Refused", roleWrite, roleSlow); write != nil {
		s.report(name.Pos(), remedy, name.Name, write.goName, "Refused["+text(write.request.typ)+"]")
	}
}

// refuseDotImports reports the imports that could hide the meaning of a method's signature.
func (s *source) refuseDotImports(decl *ast.FuncDecl) {
	for _, spec := range s.fileAt(decl.Pos()).Imports {
		if spec.Name != nil && spec.Name.Name == "." {
			s.report(spec.Pos(), "a file with methods of a kind cannot import %s with a dot; remove the dot", spec.Path.Value)
		}
	}
}

func (s *source) addDependencies(k *kind, m *method) {
	for _, d := range m.dependencies {
		i := slices.IndexFunc(k.dependencies, func(other field) bool { return other.name == d.name || s.sameType(other.typ, d.typ) })
		if i < 0 {
			k.dependencies = append(k.dependencies, d)
			continue
		}
		switch other := k.dependencies[i]; {
		case other.name != d.name: // a new name could swap the two in the constructor, and its callers would still compile
			s.report(m.at, "the dependency %s has the same type as %s at %s; give them one name, or two types", d.name, other.name, s.place(other.typ.Pos()))
		case !s.sameType(d.typ, other.typ):
			s.report(m.at, "the dependency %s has the type %s here, and %s at %s; give it one type, or two names", d.name, text(d.typ), text(other.typ), s.place(other.typ.Pos()))
		}
	}
}

func (s *source) linkResult(k *kind, m *method) {
	task := k.find(m.goName, "Done", roleTask)
	if task == nil {
		s.report(m.at, "%s takes a grains.Result, but belongs to no task; name it after an exported method of %s that takes a *grains.TaskTurn, followed by Done", m.goName, k.goName)
		return
	}
	if task.done != nil {
		s.report(m.at, "%s already receives the result of the task %s; remove one of the two", task.done.goName, task.goName)
	}
	task.done = m
	_, have := s.member(m.request.typ, grainsPath)
	if len(have) != 2 || !s.sameType(have[0], task.request.typ) || !s.sameType(have[1], task.reply) {
		s.report(m.at, "%s does not fit the task %s; let it take a grains.Result[%s, %s]", m.goName, task.goName, text(task.request.typ), text(task.reply))
	}
}

func (s *source) linkRefusal(k *kind, m *method) {
	_, have := s.member(m.request.typ, grainsPath)
	if len(have) != 1 {
		s.report(m.at, "grains.Refused needs one type argument; add the type of the message's request")
		return
	}
	if name, _ := s.member(have[0], grainsPath); name == "EncodedCall" {
		m.anyRefusal = true
		s.allowMarks(m.marks, "a method that receives all refusals")
		return
	}
	if m.marks.has("refused") {
		return
	}
	m.refused = k.find(m.goName, "Refused", roleWrite, roleSlow)
	if m.refused == nil {
		s.report(m.at, "%s takes a grains.Refused, but belongs to no method; name it after a write method of %s, followed by Refused, or put a line like //quern:refused AccountMethods.Deposit above it", m.goName, k.goName)
	} else if !s.sameType(have[0], m.refused.request.typ) {
		s.report(m.at, "%s does not fit the method %s; let it take a grains.Refused[%s]", m.goName, m.refused.goName, text(m.refused.request.typ))
	}
}

// sameType reports whether two types are written in the same way. Nil stands for the empty struct.
func (s *source) sameType(a, b ast.Expr) bool { return text(s.unalias(a)) == text(s.unalias(b)) }

// find returns the method after which a name with the given suffix is formed, or nil.
func (k *kind) find(name, suffix string, roles ...role) *method {
	for _, m := range k.with(roles...) {
		if upperFirst(m.goName)+suffix == upperFirst(name) {
			return m
		}
	}
	return nil
}

// with returns the methods that have one of the roles.
func (k *kind) with(roles ...role) []*method {
	return slices.DeleteFunc(slices.Clone(k.methods), func(m *method) bool { return !slices.Contains(roles, m.role) })
}

// readCollections finds the variables that are declared like grains.NewFeed[Line](RoomKind, "lines").Public().
func (s *source) readCollections(k *kind) {
	for _, spec := range s.values {
		if len(spec.Values) != len(spec.Names) {
			continue
		}
		for i, value := range spec.Values {
			call := firstCall(value)
			if call == nil || len(call.Args) == 0 || !k.isNamedBy(call.Args[0]) || spec.Names[i].Name == "_" {
				continue
			}
			switch name, types := s.member(call.Fun, grainsPath); name {
			case "NewTable":
				k.collections = append(k.collections, collection{variable: spec.Names[i].Name})
			case "NewFeed":
				k.collections = append(k.collections, collection{variable: spec.Names[i].Name, entries: types})
			}
		}
	}
}

// firstCall returns the call f(…) of a chain like f(…).g(…).h(…), or nil if e is not a call.
func firstCall(e ast.Expr) *ast.CallExpr {
	call, ok := ast.Unparen(e).(*ast.CallExpr)
	if !ok {
		return nil
	}
	if selector, ok := call.Fun.(*ast.SelectorExpr); ok {
		return cmp.Or(firstCall(selector.X), call)
	}
	return call
}

func (k *kind) isNamedBy(e ast.Expr) bool {
	if literal, ok := e.(*ast.BasicLit); ok && literal.Kind == token.STRING {
		name, _ := strconv.Unquote(literal.Value) // the parser has checked it
		return name == k.name
	}
	return text(e) == k.goName+"Kind"
}

// storedName returns the name of a declaration for callers and the store.
func storedName(goName string, all marks) string {
	if m, ok := all["name"]; ok {
		return strings.Trim(m.arguments[0], `"`)
	}
	return upperFirst(goName)
}
