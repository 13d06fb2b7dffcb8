package generate

import (
	"cmp"
	"go/ast"
	"go/token"
	"go/types"
	"slices"
	"strconv"
	"strings"
)

// A form is the word of the mark that declares a kind.
type form string

const (
	formGrain    form = "kind"
	formWorkflow form = "workflow"
	formQueue    form = "queue"
)

var forms = []form{formGrain, formWorkflow, formQueue}

// A kind is a type that has the mark of a form.
type kind struct {
	*typeDecl

	form         form
	marks        marks
	fields       []field // of a workflow or a queue
	state        types.Type
	functions    []*function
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
	value    ast.Expr
	entries  []ast.Expr // the type of a feed's entries
}

// readKinds sets s.kinds.
func (s *source) readKinds() {
	for _, t := range s.order {
		s.addKind(t)
	}
	for _, k := range s.kinds {
		k.functions = s.functionsOf(k)
		reported := len(s.problems)
		switch k.form {
		case formGrain:
			s.readMethods(k)
			s.readCollections(k)
		case formWorkflow:
			s.readWorkflow(k)
		case formQueue:
			s.readQueue(k)
		}
		if len(s.problems) == reported { // further errors would only follow from these
			s.linkMethods(k)
		}
	}
	s.readTypeScriptMark()
	s.reportUnreadMarks()
	s.checkNames()
	s.checkDiscardedOptions()
	if len(s.problems) == 0 {
		s.warnOfUnbound()
	}
}

// addKind adds a type to s.kinds if it has the mark of a form.
func (s *source) addKind(t *typeDecl) {
	k := &kind{typeDecl: t, state: s.info.Defs[t.Name].Type(), goName: t.Name.Name}
	k.marks, k.about = s.takeMarks(t.doc)
	k.name = storedName(k.goName, k.marks)
	i := slices.IndexFunc(forms, func(f form) bool { return k.marks.has(string(f)) })
	if i < 0 {
		s.allowMarks(k.marks, "a type without //quern:kind, workflow or queue")
		return
	}
	k.form = forms[i]
	allowed := []string{string(k.form), "name"}
	if k.form != formGrain {
		allowed = append(allowed, "with")
	}
	if k.hasWorkers() {
		allowed = append(allowed, "retries")
	}
	s.allowMarks(k.marks, "the type of a "+string(k.form), allowed...)
	if _, isStruct := t.Type.(*ast.StructType); (!isStruct && !k.hasWorkers()) || t.TypeParams != nil || t.Assign.IsValid() {
		s.report(t.Pos(), "%s cannot be a %s; declare it as a struct without type parameters", k.goName, k.form)
	}
	s.checkConstraint(t.Pos(), k.goName+" is a "+string(k.form))
	s.kinds = append(s.kinds, k)
}

func (s *source) readMethods(k *kind) {
	var promoted []*function
	for _, f := range k.functions {
		s.lookForTurn(f)
		if !f.promoted || (hasMarks(f.doc()) && !s.isFromKind(f)) {
			s.addMethod(k, s.readMethod(f))
		} else {
			promoted = append(promoted, f)
		}
	}
	for _, f := range promoted {
		if s.needsReceiver(k, f) {
			s.addMethod(k, s.readMethod(f))
		}
	}
}

// linkMethods relates the methods to each other, and finds the dependencies.
func (s *source) linkMethods(k *kind) {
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
	for _, f := range k.functions {
		s.checkNearMiss(k, f)
		if k.form != formGrain && !f.promoted && f.object.Exported() && slices.ContainsFunc(f.parameters, isTurn) {
			s.report(f.at, "%s takes a turn, but a %s has no handlers or tasks; let it take a *workflow.Attempt, or make it a function", f.object.Name(), k.form)
		}
	}
	if k.form == formGrain && len(k.with(roleWrite, roleSlow, roleRead)) == 0 {
		s.report(k.Pos(), "%s has no handlers; add an exported method whose first parameter is a *grains.Turn or a *grains.View", k.goName)
	}
	slices.SortFunc(k.dependencies, func(a, b field) int { return cmp.Compare(a.name, b.name) })
}

// addMethod adds a method to its kind, unless it is nil.
func (s *source) addMethod(k *kind, m *method) {
	if m == nil {
		return
	}
	if m.object != nil && m.object.Signature().TypeParams().Len() > 0 {
		s.report(m.at, "%s is %s, which cannot have type parameters; write a method for each type, which may call a generic helper", m.goName, m.role)
	}
	k.methods = append(k.methods, m)
	if m.decl == nil {
		return
	}
	_, owner := m.owner()
	twins := s.declarationsOf(owner, m.goName)
	if len(twins) < 2 {
		s.checkConstraint(m.at, m.goName+" is "+string(m.role))
	}
	for _, twin := range twins {
		if other, _ := s.takeMarks(twin.Doc); !slices.Equal(other.words(), m.marks.words()) {
			s.report(twin.Pos(), "%s has other marks at %s; give it the same marks on all platforms", m.goName, s.place(m.at))
		}
	}
}

// needsReceiver reports whether a function receives results or refusals for which the kind has no receiver.
func (s *source) needsReceiver(k *kind, f *function) bool {
	i := slices.IndexFunc(f.parameters, isOutcome)
	name := f.object.Name()
	switch {
	case i < 0 || k.find(name, "", roleResult, roleRefusal) != nil:
		return false
	case isAnyRefusal(f.parameters[i].typ):
		return !s.isFromKind(f) && !slices.ContainsFunc(k.methods, func(m *method) bool { return isAnyRefusal(m.request.typ) })
	default:
		return k.find(name, "Done", roleTask) != nil || k.find(name, "Refused", roleWrite, roleSlow) != nil
	}
}

// checkNearMiss reports a method that has the name of a receiver of results or refusals, but is not one.
func (s *source) checkNearMiss(k *kind, f *function) {
	name := f.object.Name()
	i := slices.IndexFunc(k.methods, func(m *method) bool { return m.goName == name })
	switch {
	case i < 0 && (f.promoted || s.isUsed(f.object)):
		return // a helper
	case i >= 0 && (k.methods[i].role == roleResult || k.methods[i].role == roleRefusal || k.methods[i].marks.has("name")):
		return
	}
	const remedy = "%s is named like a receiver for %s, but is not one; give it the parameters (t *grains.Turn, r grains.%s), or another name"
	if task := k.find(name, "Done", roleTask); task != nil {
		s.report(f.at, remedy, name, task.goName, "Result["+task.request.typ.String()+", "+task.reply.String()+"]")
	}
	if write := k.find(name, "Refused", roleWrite, roleSlow); write != nil {
		s.report(f.at, remedy, name, write.goName, "Refused["+write.request.typ.String()+"]")
	}
}

func (s *source) addDependencies(k *kind, m *method) {
	for _, d := range m.dependencies {
		i := slices.IndexFunc(k.dependencies, func(other field) bool {
			return other.name == d.name || (isDeclared(d.typ.resolved()) && types.Identical(other.typ.resolved(), d.typ.resolved()))
		})
		if i < 0 {
			k.dependencies = append(k.dependencies, d)
			continue
		}
		switch other := k.dependencies[i]; {
		case other.name != d.name: // a new name could swap the two in the constructor, and its callers would still compile
			s.report(m.at, "the dependency %s has the same type as %s at %s; give them one name, or two types", d.name, other.name, s.place(other.typ.at))
		case !s.sameType(d.typ, other.typ):
			s.report(m.at, "the dependency %s has the type %s here, and %s at %s; give it one type, or two names", d.name, d.typ, other.typ, s.place(other.typ.at))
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
	have := m.request.typ.arguments()
	if len(have) != 2 || !s.sameType(have[0], task.request.typ) || !s.sameType(have[1], task.reply) {
		s.report(m.at, "%s does not fit the task %s; let it take a grains.Result[%s, %s]", m.goName, task.goName, task.request.typ, task.reply)
	}
}

func (s *source) linkRefusal(k *kind, m *method) {
	have := m.request.typ.arguments()
	if len(have) != 1 {
		s.report(m.at, "grains.Refused needs one type argument; add the type of the message's request")
		return
	}
	if isAnyRefusal(m.request.typ) {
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
		s.report(m.at, "%s does not fit the method %s; let it take a grains.Refused[%s]", m.goName, m.refused.goName, m.refused.request.typ)
	}
}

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
			generic, arguments := cutTypeArguments(call.Fun)
			c := collection{variable: spec.Names[i].Name, value: value}
			switch s.functionOfGrains(generic) {
			case "NewTable":
			case "NewFeed":
				c.entries = arguments
			default:
				continue
			}
			s.checkConstraint(spec.Pos(), c.variable+" is a collection")
			k.collections = append(k.collections, c)
		}
	}
}

// functionOfGrains returns X if e denotes grains.X, and otherwise "".
func (s *source) functionOfGrains(e ast.Expr) string {
	if selector, ok := e.(*ast.SelectorExpr); ok {
		e = selector.Sel
	}
	name, _ := e.(*ast.Ident)
	if object := s.info.Uses[name]; s.isImported(object) && object.Pkg().Path() == grainsPath {
		return object.Name()
	}
	return ""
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
	return types.ExprString(ast.Unparen(e)) == k.goName+"Kind"
}

// storedName returns the name of a declaration for callers and the store.
func storedName(goName string, all marks) string {
	if m, ok := all["name"]; ok {
		return strings.Trim(m.arguments[0], `"`)
	}
	return upperFirst(goName)
}
