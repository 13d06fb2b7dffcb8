package generate

import (
	"bytes"
	"fmt"
	"go/format"
	"strconv"
	"strings"
)

// emitter prints the generated file of one package.
type emitter struct {
	imports

	body bytes.Buffer
	// The names of the packages that every generated file imports.
	grains, handles, context string
}

func emit(s *source) ([]byte, error) {
	e := &emitter{s: s, names: make(map[string]string)}
	e.grains = e.use(grainsPath, "grains")
	e.handles = e.use(handlesPath, "handles")
	e.context = e.use("context", "context")
	// The first pass finds all imports, so that the second gives none of their names to a parameter.
	for range 2 {
		e.body.Reset()
		for _, k := range s.kinds {
			e.kind(k)
			e.allHandles(k)
		}
	}
	e.line("// The generator reports a name that disappears from this list, and tests compare the sum with the sources.\n//")
	for _, name := range served(s.kinds) {
		e.line("%s%s", servesPrefix, name)
	}
	e.body.WriteString(sumLine(s.kinds))
	if err := s.err(); err != nil {
		return nil, err
	}
	file := fmt.Sprintf("%s\n// If the compiler reports an error in this file, run quern generate again.\n\npackage %s\n\n%s\n%s", header, s.name, e.declaration(), &e.body)
	if s.constraint != "" {
		file = "//go:build " + s.constraint + "\n\n" + file
	}
	formatted, err := format.Source([]byte(file))
	if err != nil {
		return nil, fmt.Errorf("the generated code for %s is invalid, which is a defect of Quern: %w", s.dir, err)
	}
	return formatted, nil
}

func (e *emitter) line(format string, args ...any) { fmt.Fprintf(&e.body, format+"\n", args...) }

func (e *emitter) comment(about string) {
	for line := range strings.Lines(about) {
		e.line("// %s", strings.TrimSuffix(line, "\n"))
	}
}

// kind prints a kind's name, the variables that hold its declarations, and its constructor.
func (e *emitter) kind(k *kind) {
	e.line("// %sKind is the kind's name.", k.goName)
	e.line("const %sKind %s.Name = %q\n", k.goName, e.grains, k.name)
	switch k.form {
	case formWorkflow:
		e.workflowKind(k)
	case formQueue:
		e.queueKind(k)
	case formGrain:
		e.variable(k, "Methods", k.with(roleWrite, roleSlow, roleRead))
		e.variable(k, "Tasks", k.with(roleTask))
		e.variable(k, "Indexes", k.with(roleIndex))
		e.constructor(k)
	}
}

// declarers has the type and the function that declare a method with each role.
var declarers = map[role]struct{ typ, function string }{
	roleWrite: {"WriteMethod", "Write"},
	roleSlow:  {"WriteMethod", "Write"},
	roleRead:  {"ReadMethod", "Read"},
	roleTask:  {"Task", "NewTask"},
	roleIndex: {"Index", "NewIndex"},
	roleStep:  {"Step", "NewStep"},
}

// packageOf returns the name of the package that has the declaration and the turn of a method.
func (e *emitter) packageOf(m *method) string {
	if m.role == roleRun || m.role == roleStep || m.role == roleJob {
		return e.workflow()
	}
	return e.grains
}

func (e *emitter) variable(k *kind, suffix string, methods []*method) {
	if len(methods) == 0 {
		return
	}
	e.line("// %s%s are the %s of %s.", k.goName, suffix, strings.ToLower(suffix), k.goName)
	e.line("var %s%s = struct {", k.goName, suffix)
	for _, m := range methods {
		e.comment(m.about)
		e.line("%s %s.%s[%s]", m.goName, e.packageOf(m), declarers[m.role].typ, e.typeArguments(k, m))
	}
	e.line("}{")
	for _, m := range methods {
		arguments := strconv.Quote(m.name)
		if m.role != roleStep {
			arguments = k.goName + "Kind, " + arguments
		}
		e.line("%s.%s[%s](%s)%s,", e.packageOf(m), declarers[m.role].function, e.typeArguments(k, m), arguments, e.modifiers(m))
	}
	e.line("}\n")
}

func (e *emitter) typeArguments(k *kind, m *method) string {
	if m.role == roleIndex {
		return k.goName + ", " + e.typ(m.reply)
	}
	return e.typ(m.request.typ) + ", " + e.typ(m.reply)
}

// modifiers returns the calls that follow the declaration of a method.
func (e *emitter) modifiers(m *method) string {
	calls := e.options(m.marks)
	if m.marks.has("repeatable") {
		calls += ".\nRepeatable()"
	}
	if mark, ok := m.marks["refuses"]; ok {
		var refusals []string
		for _, argument := range mark.arguments {
			refusals = append(refusals, e.expression(mark, argument))
		}
		calls += ".\nRefuses(" + strings.Join(refusals, ", ") + ")"
	}
	if m.about != "" && m.isPublic() {
		calls += fmt.Sprintf(".\nDescribe(%q)", m.about)
	}
	return calls
}
