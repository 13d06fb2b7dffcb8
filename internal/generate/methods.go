package generate

import (
	"go/ast"
	"go/token"
	"slices"
	"strconv"
	"strings"
)

// A role says what a method is to its kind. Its text appears in errors.
type role string

const (
	roleWrite   role = "a write handler"
	roleSlow    role = "a slow handler"
	roleRead    role = "a read handler"
	roleTask    role = "a task"
	roleResult  role = "a method that receives a task's result"
	roleRefusal role = "a method that receives a refusal"
	roleIndex   role = "an index"
	roleUpgrade role = "an upgrade"
)

// turnRoles maps the types of package grains to the roles of the methods that take them.
var turnRoles = map[string]role{"Turn": roleWrite, "SlowTurn": roleSlow, "View": roleRead, "TaskTurn": roleTask}

// A method is a method of a kind's struct for which code is generated. Its signature is:
//
//	(dependencies..., turn, request) (reply, error)
//
// An index has only a reply, which is its value. The request of an upgrade is the old state.
type method struct {
	at     token.Pos
	role   role
	goName string
	name   string // for callers and the store
	about  string
	marks  marks

	dependencies []field
	turn         string   // the name of the turn's type in package grains
	request      field    // zero if there is none
	reply        ast.Expr // nil if there is none
	fails        bool     // whether the last result is an error

	many, optional bool    // whether an index returns a slice, or also a bool
	from           int     // the version from which an upgrade converts
	done           *method // receives the result of a task; may be nil
	refused        *method // the kind's own method whose refusals this one receives; may be nil
	anyRefusal     bool    // whether this method receives the refusals of all methods
}

// A field is one parameter or result. Its name may be empty.
type field struct {
	name string
	typ  ast.Expr
}

func fields(list *ast.FieldList) []field {
	if list == nil {
		return nil
	}
	var all []field
	for _, f := range list.List {
		if len(f.Names) == 0 {
			all = append(all, field{typ: f.Type})
		}
		for _, name := range f.Names {
			all = append(all, field{strings.TrimLeft(name.Name, "_"), f.Type})
		}
	}
	return all
}

// readMethod returns nil for an ordinary method, which Quern does not call.
func (s *source) readMethod(decl *ast.FuncDecl) *method {
	m := &method{at: decl.Name.Pos(), goName: decl.Name.Name}
	m.marks, m.about = s.takeMarks(decl.Doc)
	m.name = storedName(m.goName, m.marks)
	switch {
	case m.marks.has("index"):
		s.readIndex(m, decl)
	case m.marks.has("upgrade"):
		s.readUpgrade(m, decl)
	default:
		s.readHandler(m, decl)
	}
	if m.role == "" {
		return nil
	}
	receiver := fields(decl.Recv)[0]
	switch {
	case m.role == roleTask && receiver.name != "":
		s.report(m.at, "%s is a task, which has no access to the state; remove the name of its receiver, and pass what it needs in the request", m.goName)
	case m.role != roleTask && m.role != roleRead && m.role != roleIndex && !isPointer(receiver.typ):
		s.report(m.at, "%s has a value receiver, so its changes would be lost; declare it on *%s", m.goName, text(receiver.typ))
	}
	return m
}

func (s *source) readHandler(m *method, decl *ast.FuncDecl) {
	parameters := fields(decl.Type.Params)
	i := slices.IndexFunc(parameters, func(p field) bool { return turnRoles[s.turnOf(p)] != "" })
	if i < 0 {
		if slices.ContainsFunc(parameters, func(p field) bool { return s.received(p) != "" }) && !s.selected[m.goName] {
			s.report(m.at, "nothing calls %s; to receive results or refusals, it must take a *grains.Turn first", m.goName)
		}
		s.allowMarks(m.marks, "a method that takes no *grains.Turn, View, SlowTurn or TaskTurn")
		return
	}
	m.dependencies, m.turn = parameters[:i], s.turnOf(parameters[i])
	requests := parameters[i+1:]
	if len(requests) > 0 {
		m.request = requests[0]
	}
	m.role = s.roleOf(m)
	if m.role == "" {
		s.allowMarks(m.marks, "an unexported method without //quern:internal")
		return
	}
	if !isPointer(s.unalias(parameters[i].typ)) {
		s.report(m.at, "%s takes its turn by value; write *grains.%s", m.goName, m.turn)
	}
	if _, variadic := m.request.typ.(*ast.Ellipsis); variadic || len(requests) > 1 {
		s.report(m.at, "%s has more than one request; put them in a struct or a slice, or unexport the method if it is not a handler", m.goName)
	}
	s.checkDependencies(m)
	s.readResults(m, decl)
	switch m.role {
	case roleResult, roleRefusal:
		if m.turn != "Turn" || m.reply != nil || isPointer(m.request.typ) {
			s.report(m.at, "%s is %s; let it take a *grains.Turn and a value, and return nothing or an error", m.goName, m.role)
		}
		if m.role == roleResult {
			s.allowMarks(m.marks, string(m.role), "internal")
		} else {
			s.allowMarks(m.marks, string(m.role), "internal", "refused")
		}
	case roleTask:
		s.allowMarks(m.marks, string(m.role), "name", "internal")
	default:
		s.allowMarks(m.marks, string(m.role), "name", "internal", "refuses")
	}
}

func (s *source) turnOf(parameter field) string {
	name, _ := s.member(unstar(s.unalias(parameter.typ)), grainsPath)
	return name
}

// received returns "Result" or "Refused" if a parameter has that type of package grains, and otherwise "".
func (s *source) received(parameter field) string {
	name, _ := s.member(unstar(parameter.typ), grainsPath)
	if name != "Result" && name != "Refused" {
		return ""
	}
	return name
}

// roleOf returns the role of a method that takes a turn. It is empty for a helper of the handlers.
func (s *source) roleOf(m *method) role {
	bound := token.IsExported(m.goName) || m.marks.has("internal")
	isHelper := !bound && s.selected[m.goName]
	switch request := s.received(m.request); {
	case request == "Result" && (!isHelper || strings.HasSuffix(m.goName, "Done")):
		return roleResult
	case request == "Refused" && (!isHelper || strings.HasSuffix(m.goName, "Refused") || m.marks.has("refused")):
		return roleRefusal
	case bound:
		return turnRoles[m.turn]
	default:
		return ""
	}
}

// checkDependencies reports the parameters before the turn that were probably not meant as dependencies.
func (s *source) checkDependencies(m *method) {
	for _, d := range m.dependencies {
		name, isName := d.typ.(*ast.Ident)
		inContext, _ := s.member(d.typ, "context")
		switch {
		case inContext == "Context":
			s.report(m.at, "%s takes a context before its turn; remove it, because a *grains.SlowTurn or a *grains.TaskTurn is a context", m.goName)
		case isName && s.types[name.Name] == nil && isPredeclared(name.Name):
			s.report(m.at, "%s takes a parameter of type %s before its turn, where dependencies go; move a request after the turn, or declare a type for a dependency", m.goName, name.Name)
		case d.name == "":
			s.report(m.at, "the dependency %s of %s has no name; name it, or remove it", text(d.typ), m.goName)
		}
	}
}

func (s *source) readResults(m *method, decl *ast.FuncDecl) {
	results := fields(decl.Type.Results)
	if n := len(results); n > 0 && text(s.unalias(results[n-1].typ)) == "error" {
		m.fails, results = true, results[:n-1]
	}
	switch {
	case len(results) == 0:
	case slices.ContainsFunc(results, s.isError):
		s.report(m.at, "%s returns an error as its reply, which would not undo its changes; make it the last result, with the type error", m.goName)
	case len(results) > 1:
		s.report(m.at, "%s has more than one reply; put them in a struct, or unexport the method if it is not a handler", m.goName)
	default:
		m.reply = results[0].typ
	}
}

func (s *source) isError(f field) bool {
	typ := s.unalias(unstar(s.unalias(f.typ)))
	name, _ := s.member(typ, failurePath)
	hasError := slices.ContainsFunc(s.methods[text(typ)], func(d *ast.FuncDecl) bool { return d.Name.Name == "Error" })
	return hasError || name == "Refusal" || name == "Error" || text(typ) == "error"
}

func (s *source) readIndex(m *method, decl *ast.FuncDecl) {
	m.role = roleIndex
	s.allowMarks(m.marks, string(m.role), "index", "name")
	results := fields(decl.Type.Results)
	m.optional = len(results) == 2 && text(results[1].typ) == "bool"
	if len(results) == 1 || m.optional {
		m.reply = results[0].typ
	}
	underlying := s.unalias(m.reply)
	if named := s.types[text(underlying)]; named != nil {
		underlying = named.Type
	}
	if slice, ok := underlying.(*ast.ArrayType); ok && slice.Len == nil {
		m.many, m.reply = true, slice.Elt
	}
	if decl.Type.Params.NumFields() > 0 || m.reply == nil || (m.many && m.optional) {
		s.report(m.at, "%s is an index; let it take no parameters, and return a value, a value and a bool, or a slice of values", m.goName)
	}
}

func (s *source) readUpgrade(m *method, decl *ast.FuncDecl) {
	m.role = roleUpgrade
	s.allowMarks(m.marks, string(m.role), "upgrade")
	mark := m.marks["upgrade"]
	m.from, _ = strconv.Atoi(mark.arguments[0]) // zero is invalid too
	if m.from < 1 || (len(mark.arguments) > 1 && mark.arguments[1] != "keeps-indexes") {
		s.report(mark.at, "this mark has an invalid argument; write %s. The first version is 1", markForms["upgrade"].usage)
	}
	s.readResults(m, decl)
	parameters := fields(decl.Type.Params)
	if len(parameters) != 1 || !isPointer(parameters[0].typ) || m.reply != nil {
		s.report(m.at, "%s is an upgrade; let it take a pointer to the old state, and return nothing or an error", m.goName)
		return
	}
	m.request = parameters[0]
}
