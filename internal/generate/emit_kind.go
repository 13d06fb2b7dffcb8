package generate

import (
	"fmt"
	"go/token"
	"go/types"
	"slices"
	"strconv"
	"strings"
)

// constructor prints the function that binds a kind's methods.
func (e *emitter) constructor(k *kind) {
	more, parts, result := e.local("more"), e.local("parts"), e.local("k")
	e.beginConstructor(k, "the methods of "+k.goName+" as its handlers", fmt.Sprintf("%s ...%s.Part[%s]", more, e.grains, k.goName))
	e.line("%s := []%s.Part[%s]{", parts, e.grains, k.goName)
	for _, m := range k.methods {
		if m.role != roleResult {
			e.line("%s.%s,", e.grains, e.binding(k, m))
		}
	}
	e.describeTypes(k)
	e.line("}")
	e.line("%s := %s.New(%sKind, append(%s, %s...)...)", result, e.grains, k.goName, parts, more)
	for _, c := range k.collections {
		e.line("%s.Keeps(%s)", result, c.variable)
	}
	e.endConstructor(k)
	e.assertNoReceivers(k)
}

// beginConstructor prints the comment and the signature of a constructor.
func (e *emitter) beginConstructor(k *kind, with, lastParameter string) {
	name := prefixed("New", k.goName) + "Kind"
	var parameters strings.Builder
	for _, d := range k.dependencies {
		fmt.Fprintf(&parameters, "%s %s, ", e.free(d.name), e.typ(d.typ))
	}
	e.line("// %s returns the kind, with %s.", name, with)
	e.line("func %s(%s%s) *%s.Kind {", name, &parameters, lastParameter, e.grains)
}

// endConstructor prints the code that describes, checks and returns the kind.
func (e *emitter) endConstructor(k *kind) {
	result := e.local("k")
	if k.about != "" {
		e.line("%s.Describe(%q)", result, k.about)
	}
	generated := e.use(generatedPath, "generated")
	var exported []string
	for _, m := range k.methods {
		if m.turn != "" && m.reply != nil && !m.fails && !isPredeclared(m.reply.String()) {
			e.line("%s.Invalid(%s.CheckReply[%s](%q))", result, generated, e.typ(m.reply), m.goName)
		}
		if token.IsExported(m.goName) && m.object != nil && !m.promoted {
			exported = append(exported, strconv.Quote(m.goName))
		}
	}
	e.line("return %s.Invalid(%s.Check[%s](%s))", result, generated, k.goName, strings.Join(exported, ", "))
	e.line("}\n")
	e.assertNoResults(k)
}

// binding returns the call of a function in package grains that makes a method a part of its kind.
func (e *emitter) binding(k *kind, m *method) string {
	switch m.role {
	case roleTask:
		return fmt.Sprintf("OnTask(%sTasks.%s, %s, %s)", k.goName, m.goName, e.adapter(k, m), e.receiverOfResult(k, m))
	case roleIndex:
		return fmt.Sprintf("OnIndex(%sIndexes.%s, %s)", k.goName, m.goName, e.indexFunction(k, m))
	case roleUpgrade:
		call := fmt.Sprintf("Upgrade(%d, func(in %s, state *%s) error {\n%s\n})", m.from, e.typ(m.request.typ), k.goName, e.callAndReturn(m, "state", false))
		if len(m.marks["upgrade"].arguments) > 1 {
			call += ".KeepsIndexes()"
		}
		return call
	case roleRefusal:
		switch mark := m.marks["refused"]; {
		case isAnyRefusal(m.request.typ):
			return fmt.Sprintf("OnAnyRefusal(%s)", e.adapter(k, m))
		case m.refused != nil:
			return fmt.Sprintf("OnRefusal(%sMethods.%s, %s)", k.goName, m.refused.goName, e.adapter(k, m))
		default:
			return fmt.Sprintf("OnRefusal(%s, %s)", e.expression(mark, mark.arguments[0]), e.adapter(k, m))
		}
	default:
		binder := declarers[m.role].function
		if m.turn == "Query" {
			binder = "Query"
		}
		call := fmt.Sprintf("On%s(%sMethods.%s, %s)", binder, k.goName, m.goName, e.adapter(k, m))
		if m.isInternal() {
			call += ".Internal()"
		}
		return call
	}
}

// adapter returns a function that has the full signature for a method's role, and calls the method.
func (e *emitter) adapter(k *kind, m *method) string {
	parameters := fmt.Sprintf("t *%s.%s, in %s", e.packageOf(m), m.turn, e.typ(m.request.typ))
	results := fmt.Sprintf("(%s, error)", e.typ(m.reply))
	switch m.role {
	case roleRun, roleStep:
		return fmt.Sprintf("func(%s) %s {\nstate := %sSignals\n%s\n}", parameters, results, k.goName, e.callAndReturn(m, "state", true))
	case roleTask, roleJob:
		return fmt.Sprintf("func(%s) %s {\n%s\n}", parameters, results, e.callAndReturn(m, "new("+k.goName+")", true))
	case roleResult, roleRefusal:
		return fmt.Sprintf("func(state *%s, %s) error {\n%s\n}", k.goName, parameters, e.callAndReturn(m, "state", false))
	default:
		return fmt.Sprintf("func(state *%s, %s) %s {\n%s\n}", k.goName, parameters, results, e.callAndReturn(m, "state", true))
	}
}

// callAndReturn returns the body of an adapter, which returns an error, and before that a reply if replies is true.
func (e *emitter) callAndReturn(m *method, receiver string, replies bool) string {
	var arguments []string
	for _, d := range m.dependencies {
		arguments = append(arguments, e.free(d.name))
	}
	if m.turn != "" {
		arguments = append(arguments, "t")
	}
	if m.request.typ != nil {
		arguments = append(arguments, "in")
	}
	call := fmt.Sprintf("%s.%s(%s)", receiver, m.goName, strings.Join(arguments, ", "))
	empty := ""
	if replies {
		empty = "struct{}{}, "
	}
	switch {
	case m.reply != nil && m.fails:
		return "return " + call
	case m.reply != nil:
		return "return " + call + ", nil"
	case m.fails:
		return "return " + empty + call
	default:
		return call + "\nreturn " + empty + "nil"
	}
}

// receiverOfResult returns the function that receives a task's result. If the kind has none, the result of
// a failed task stays as a stuck message, as a refused message does.
func (e *emitter) receiverOfResult(k *kind, task *method) string {
	if task.done != nil {
		return e.adapter(k, task.done)
	}
	return fmt.Sprintf("func(_ *%s, _ *%s.Turn, in %[2]s.Result[%s]) error {\nreturn in.Err\n}", k.goName, e.grains, e.typeArguments(k, task))
}

func (e *emitter) indexFunction(k *kind, m *method) string {
	body := "return append(values, state.%s())"
	if m.many {
		body = "return state.%s()"
	} else if m.optional {
		body = "if value, ok := state.%s(); ok {\nreturn append(values, value)\n}\nreturn nil"
	}
	return fmt.Sprintf("func(state *%s) (values []%s) {\n%s\n}", k.goName, e.typ(m.reply), fmt.Sprintf(body, m.goName))
}

// assertNoResults makes the compiler notice a method that has gained a result, which its adapter would discard.
func (e *emitter) assertNoResults(k *kind) {
	for _, m := range k.methods {
		if m.object == nil || m.reply != nil || m.fails {
			continue
		}
		parameters := []string{"*" + k.goName}
		for _, d := range m.dependencies {
			parameters = append(parameters, e.typ(d.typ))
		}
		if m.turn != "" {
			parameters = append(parameters, "*"+e.packageOf(m)+"."+m.turn)
		}
		if m.request.typ != nil {
			parameters = append(parameters, e.typ(m.request.typ))
		}
		e.line("var _ func(%s) = (*%s).%s", strings.Join(parameters, ", "), k.goName, m.goName)
	}
	e.line("")
}

// assertNoReceivers makes the compiler notice a new receiver, which reflection cannot find if it is unexported.
// A selector means a method of the state if there is one, and otherwise a field that is embedded more deeply.
func (e *emitter) assertNoReceivers(k *kind) {
	absent := e.s.absentReceivers(k)
	if len(absent) == 0 {
		return
	}
	e.line(`// This function stops compiling if %[1]s gains one of these receivers.
func _() {
type (
runQuernGenerate bool
absent0 struct{ %[2]s runQuernGenerate }
absent1 struct{ absent0 }
absent2 struct{ absent1 }
absent3 struct{ absent2 }
)
var has struct{ %[1]s; absent3 }
_ = []runQuernGenerate{has.%[3]s}
}
`, k.goName, strings.Join(absent, ", "), strings.Join(absent, ", has."))
}

// absentReceivers returns the names that new receivers would have, unless the struct already uses them.
func (s *source) absentReceivers(k *kind) (names []string) {
	for _, m := range k.with(roleWrite, roleSlow, roleTask) {
		name := m.goName + "Refused"
		if m.role == roleTask {
			name = m.goName + "Done"
		}
		if k.find(name, "", roleResult, roleRefusal) != nil {
			continue
		}
		for _, name := range []string{lowerFirst(name), upperFirst(name)} {
			_, path, _ := types.LookupFieldOrMethod(k.state, true, s.pkg, name)
			if path == nil && name != k.goName && s.declarationsOf(k.goName, name) == nil && !slices.Contains(names, name) {
				names = append(names, name)
			}
		}
	}
	return names
}
