package generate

import (
	"go/token"
	"go/types"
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

	roleRun    role = "the function of a workflow"
	roleStep   role = "a step"
	roleSignal role = "a signal"
	roleJob    role = "the function of a queue"
)

// turnRoles maps the types of package grains to the roles of the methods that take them.
var turnRoles = map[string]role{"Turn": roleWrite, "SlowTurn": roleSlow, "View": roleRead, "Query": roleRead, "TaskTurn": roleTask}

// A method is a method of a kind's struct for which code is generated. Its signature is:
//
//	(dependencies..., turn, request) (reply, error)
//
// An index has only a reply, which is its value. The request of an upgrade is the old state.
type method struct {
	*function

	role   role
	goName string
	name   string // for callers and the store
	about  string
	marks  marks

	dependencies []field
	turn         string // the name of the turn's type in package grains or workflow
	request      field  // zero if there is none
	reply        *typ   // nil if there is none
	fails        bool   // whether the last result is an error

	many, optional bool    // whether an index returns a slice, or also a bool
	from           int     // the version from which an upgrade converts
	done           *method // receives the result of a task; may be nil
	refused        *method // the kind's own method whose refusals this one receives; may be nil
}

func (s *source) newMethod(f *function) *method {
	m := &method{function: f, goName: f.object.Name()}
	m.marks, m.about = s.takeMarks(f.doc())
	m.name = storedName(m.goName, m.marks)
	return m
}

// readMethod returns nil for an ordinary method, which Quern does not call.
func (s *source) readMethod(f *function) *method {
	m := s.newMethod(f)
	switch {
	case m.marks.has("index"):
		s.readIndex(m)
	case m.marks.has("upgrade"):
		s.readUpgrade(m)
	default:
		s.readHandler(m)
	}
	if m.role == "" {
		return nil
	}
	receiver := f.object.Signature().Recv()
	_, owner := f.owner()
	switch {
	case m.role == roleTask && strings.TrimLeft(receiver.Name(), "_") != "":
		s.report(m.at, "%s is a task, which has no access to the state; remove the name of its receiver, and pass what it needs in the request", m.goName)
	case m.role != roleTask && m.role != roleRead && m.role != roleIndex && !isPointer(receiver.Type()):
		s.report(m.at, "%s has a value receiver, so its changes would be lost; declare it on *%s", m.goName, owner)
	}
	return m
}

func (s *source) readHandler(m *method) {
	parameters := m.parameters
	i := slices.IndexFunc(parameters, isTurn)
	if i < 0 {
		if slices.ContainsFunc(parameters, isOutcome) && !s.isUsed(m.object) {
			s.report(m.at, "nothing calls %s; to receive results or refusals, it must take a *grains.Turn first", m.goName)
		}
		s.allowMarks(m.marks, "a method that takes no *grains.Turn, View, SlowTurn or TaskTurn")
		return
	}
	m.splitAt(i)
	m.role = s.roleOf(m)
	if m.role == "" {
		s.allowMarks(m.marks, m.goName+", an unexported method without //quern:internal")
		return
	}
	s.checkSignature(m)
	if m.isPublic() && m.role != roleRead && m.request.typ.nameIn(grainsPath) == "Entry" && !m.marks.has("name") {
		s.warn(m.at, "%s is public, so callers can make up the entries of a feed; put //quern:internal above it, or //quern:name %[1]s if they may", m.goName)
	}
	switch m.role {
	case roleResult, roleRefusal:
		if m.turn != "Turn" || m.reply != nil || isPointer(m.request.typ.resolved()) {
			s.report(m.at, "%s is %s; let it take a *grains.Turn and a value, and return nothing or an error", m.goName, m.role)
		}
		if m.role == roleResult {
			s.allowMarks(m.marks, string(m.role), "internal")
		} else {
			s.allowMarks(m.marks, string(m.role), "internal", "refused")
		}
	case roleTask:
		s.allowMarks(m.marks, string(m.role), "name", "internal", "retries", "with")
	case roleWrite:
		s.allowMarks(m.marks, string(m.role), "name", "internal", "refuses", "repeatable", "with")
	default:
		s.allowMarks(m.marks, string(m.role), "name", "internal", "refuses", "with")
	}
}

// splitAt divides the parameters at the turn.
func (m *method) splitAt(turn int) {
	m.dependencies = m.parameters[:turn]
	_, m.turn = nameOf(m.parameters[turn].typ.resolved())
	if turn+1 < len(m.parameters) {
		m.request = m.parameters[turn+1]
	}
}

// checkSignature checks the parameters that splitAt has divided, and reads the results.
func (s *source) checkSignature(m *method) {
	if turn := m.parameters[len(m.dependencies)].typ; !isPointer(turn.resolved()) {
		s.report(m.at, "%s takes its turn by value; write *%s", m.goName, turn)
	}
	if m.object.Signature().Variadic() || len(m.parameters) > len(m.dependencies)+2 {
		s.report(m.at, "%s has more than one request; put them in a struct or a slice, or unexport the method if it is not a handler", m.goName)
	}
	s.checkDependencies(m)
	s.readResults(m)
}

// lookForTurn looks into the parameters that may be aliases of a turn, or of a request that gives f a role.
func (s *source) lookForTurn(f *function) {
	for _, p := range f.parameters[slices.IndexFunc(f.parameters, isTurn)+1:] {
		s.lookInto(p.typ)
		if p.typ.nameIn(grainsPath) == "Refused" {
			for _, request := range p.typ.arguments() {
				s.lookInto(request)
			}
		}
	}
	for _, spec := range s.fileAt(f.at).Imports {
		if spec.Name.String() == "." && s.loader.isOpaque(pathOf(spec)) {
			s.report(spec.Pos(), "%s, which is imported with a dot; remove the dot", s.loader.whyOpaque(pathOf(spec)))
		}
	}
}

func isTurn(parameter field) bool { return turnRoles[parameter.typ.nameIn(grainsPath)] != "" }

// isOutcome reports whether a parameter is the result of a task, or the refusal of a message.
func isOutcome(parameter field) bool {
	name := parameter.typ.nameIn(grainsPath)
	return name == "Result" || name == "Refused"
}

// isAnyRefusal reports whether t is a grains.Refused[grains.EncodedCall].
func isAnyRefusal(t *typ) bool {
	of := t.arguments()
	return t.nameIn(grainsPath) == "Refused" && len(of) == 1 && of[0].nameIn(grainsPath) == "EncodedCall"
}

// isInternal reports whether only grains may use a handler. Nobody else may make up the result of a job.
func (m *method) isInternal() bool {
	return m.marks.has("internal") || m.request.typ.nameIn(workflowPath) == "Done"
}

// isPublic reports whether callers other than grains can use a method.
func (m *method) isPublic() bool {
	return (m.role == roleWrite || m.role == roleSlow || m.role == roleRead) && !m.isInternal()
}

// roleOf returns the role of a method that takes a turn. It is empty for a helper of the handlers.
func (s *source) roleOf(m *method) role {
	bound := token.IsExported(m.goName) || m.marks.has("internal")
	isHelper := !bound && s.isUsed(m.object)
	switch request := m.request.typ.nameIn(grainsPath); {
	case request == "Result" && (!isHelper || strings.HasSuffix(m.goName, "Done")):
		return roleResult
	case request == "Refused" && (!isHelper || strings.HasSuffix(m.goName, "Refused") || m.marks.has("refused")):
		return roleRefusal
	case bound || (m.isInternal() && !isHelper):
		return turnRoles[m.turn]
	default:
		return ""
	}
}

// checkDependencies reports the parameters before the turn that were probably not meant as dependencies.
func (s *source) checkDependencies(m *method) {
	for _, d := range m.dependencies {
		switch {
		case d.typ.nameIn("context") == "Context":
			s.report(m.at, "%s takes a context before its turn; remove it, because a *grains.SlowTurn, a *grains.TaskTurn or a *workflow.Attempt is a context", m.goName)
		case isPredeclared(d.typ.String()) && s.types[d.typ.String()] == nil:
			s.report(m.at, "%s takes a parameter of type %s before its turn, where dependencies go; move a request after the turn, or declare a type for a dependency", m.goName, d.typ)
		case d.name == "":
			s.report(m.at, "the dependency %s of %s has no name; name it, or remove it", d.typ, m.goName)
		}
	}
}

func (s *source) readResults(m *method) {
	results := m.results
	if n := len(results); n > 0 {
		s.lookInto(results[n-1].typ)
		if types.Identical(results[n-1].typ.resolved(), errorType) {
			m.fails, results = true, results[:n-1]
		}
	}
	switch {
	case len(results) == 0:
	case slices.ContainsFunc(results, m.isError):
		s.report(m.at, "%s returns an error as its reply, which would not undo its changes; make it the last result, with the type error", m.goName)
	case len(results) > 1:
		s.report(m.at, "%s has more than one reply; put them in a struct, or unexport the method if it is not a handler", m.goName)
	default:
		m.reply = results[0].typ
	}
}

var errorType = types.Universe.Lookup("error").Type()

// isError reports whether a result of m is meant as an error. Beside a real error, a reply may be a
// type of another package that happens to have the method Error.
func (m *method) isError(result field) bool {
	t := result.typ.resolved()
	if name := result.typ.nameIn(failurePath); name == "Refusal" || name == "Error" || types.Identical(t, errorType) {
		return true
	}
	isOwn := result.typ.nameIn(ownPath) != ""
	found, path, _ := types.LookupFieldOrMethod(t, isOwn, nil, "Error")
	_, hasMethod := found.(*types.Func)
	return hasMethod && (!m.fails || (isOwn && len(path) == 1))
}

func (s *source) readIndex(m *method) {
	m.role = roleIndex
	s.allowMarks(m.marks, string(m.role), "index", "name")
	results := m.results
	m.optional = len(results) == 2 && types.Identical(results[1].typ.resolved(), types.Typ[types.Bool])
	if len(results) == 1 || m.optional {
		m.reply = results[0].typ
	}
	if element := s.elementOf(m.reply); element != nil {
		m.many, m.reply = true, element
	}
	if len(m.parameters) > 0 || m.reply == nil || (m.many && m.optional) {
		s.report(m.at, "%s is an index; let it take no parameters, and return a value, a value and a bool, or a slice of values", m.goName)
	}
}

func (s *source) readUpgrade(m *method) {
	m.role = roleUpgrade
	s.allowMarks(m.marks, string(m.role), "upgrade")
	mark := m.marks["upgrade"]
	m.from, _ = strconv.Atoi(mark.arguments[0]) // zero is invalid too
	if m.from < 1 || (len(mark.arguments) > 1 && mark.arguments[1] != "keeps-indexes") {
		s.report(mark.at, "this mark has an invalid argument; write %s. The first version is 1", markForms["upgrade"].usage)
	}
	s.readResults(m)
	parameters := m.parameters
	if len(parameters) != 1 || !isPointer(parameters[0].typ.resolved()) || m.reply != nil {
		s.report(m.at, "%s is an upgrade; let it take a pointer to the old state, and return nothing or an error", m.goName)
		return
	}
	m.request = parameters[0]
}
