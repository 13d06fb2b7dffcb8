package generate

import (
	"cmp"
	"go/ast"
	"go/types"
	"slices"
)

// This file reads workflows and queues. Their functions, steps and signals are methods with roles of their own.

// readWorkflow reads a struct whose fields are signals, and whose methods are Run and the steps.
func (s *source) readWorkflow(k *kind) {
	s.readFields(k)
	for _, f := range k.functions {
		switch m := s.newMethod(f); {
		case m.goName == "Run" && s.readAs(m, roleRun, "Run"):
			s.allowMarks(m.marks, "the method Run, because a workflow's marks go above its type")
			if len(m.dependencies) > 0 {
				s.report(m.at, "Run must depend only on its request; give the dependency %s to a step", m.dependencies[0].name)
			}
			s.addMethod(k, m)
		case s.readAs(m, roleStep, "Attempt"):
			s.allowMarks(m.marks, string(m.role), "name", "internal", "retries", "with")
			s.addMethod(k, m)
		default:
			s.allowMarks(m.marks, m.goName+", which is not an exported method that takes a *workflow.Attempt")
		}
	}
	if k.main() == nil {
		s.report(k.Pos(), "%s has no function; add a method Run whose first parameter is a *workflow.Run", k.goName)
	}
}

// readQueue reads a struct with one method that performs a job, or the function type of jobs that workers perform.
func (s *source) readQueue(k *kind) {
	if k.hasWorkers() {
		s.readWorkersJob(k)
	}
	s.readFields(k)
	for _, f := range k.functions {
		m := s.newMethod(f)
		if !s.readAs(m, roleJob, "Attempt") {
			s.allowMarks(m.marks, m.goName+", which is not an exported method that takes a *workflow.Attempt")
			continue
		}
		if other := k.main(); other != nil {
			s.report(m.at, "%s already declares the jobs of this queue; give %s a queue of its own, or unexport it", other.goName, m.goName)
		}
		s.allowMarks(m.marks, string(m.role), "internal", "retries")
		s.addMethod(k, m)
	}
	if k.main() == nil {
		s.report(k.Pos(), "%s has no function; add an exported method that takes a *workflow.Attempt, or, for workers, write type %[1]s func(REQUEST) REPLY", k.goName)
	}
}

func (k *kind) hasWorkers() bool {
	_, isFunction := k.Type.(*ast.FuncType)
	return k.form == formQueue && isFunction
}

func (s *source) readWorkersJob(k *kind) {
	spelled, _ := k.Type.(*ast.FuncType)
	signature, ok := k.state.Underlying().(*types.Signature)
	if !ok {
		return
	}
	f := &function{at: k.Pos(), parameters: fields(signature.Params(), spelled.Params, k.Pos()), results: fields(signature.Results(), spelled.Results, k.Pos())}
	m := &method{function: f, role: roleJob, goName: k.goName, marks: k.marks}
	if len(f.parameters) == 1 && !signature.Variadic() {
		m.request = f.parameters[0]
	} else {
		s.report(k.Pos(), "%s is a queue for workers; give it one parameter, which is the request of a job", k.goName)
	}
	s.readResults(m)
	k.methods = append(k.methods, m)
}

// main returns the function of a workflow or a queue, or nil.
func (k *kind) main() *method { return cmp.Or(k.with(roleRun, roleJob)...) }

// readAs gives m a role, if m is no helper and takes the given type of package workflow.
func (s *source) readAs(m *method, as role, turn string) bool {
	i := slices.IndexFunc(m.parameters, func(p field) bool { return p.typ.nameIn(workflowPath) == turn })
	if i < 0 {
		s.lookForTurn(m.function)
		return false
	}
	if !m.object.Exported() && !m.marks.has("internal") {
		return false
	}
	m.role = as
	m.splitAt(i)
	s.checkSignature(m)
	return true
}

// readFields reads the signals. It refuses all data, because nothing would set or store it.
func (s *source) readFields(k *kind) {
	spelled, isStruct := k.Type.(*ast.StructType)
	structure, ok := k.state.Underlying().(*types.Struct)
	if !isStruct || !ok {
		return
	}
	for v := range structure.Fields() {
		decl := spelled.Fields.List[slices.IndexFunc(spelled.Fields.List, func(f *ast.Field) bool { return v.Pos() < f.End() })]
		t := &typ{checked: v.Type(), expr: decl.Type, at: v.Pos()}
		s.lookInto(t)
		k.fields = append(k.fields, field{v.Name(), t})
		isSignal := k.form == formWorkflow && t.nameIn(workflowPath) == "Signal" && !isPointer(t.checked) && len(t.arguments()) == 1
		switch {
		case isSignal && v.Exported() && !v.Embedded():
			s.addSignal(k, v, decl, t.arguments()[0])
		case isSignal:
			s.report(v.Pos(), "a signal is a public method; give it an exported name")
		case !v.Embedded() || !isEmpty(t.checked):
			s.report(v.Pos(), "a %s has no state, so it cannot have the field %s; pass data in the request, and a dependency before the *workflow.Attempt", k.form, v.Name())
		}
	}
}

func (s *source) addSignal(k *kind, v *types.Var, decl *ast.Field, value *typ) {
	m := &method{function: &function{at: v.Pos()}, role: roleSignal, goName: v.Name()}
	m.marks, m.about = s.takeMarks(decl.Doc)
	m.name = storedName(m.goName, m.marks)
	if !types.Identical(value.resolved(), types.NewStruct(nil, nil)) {
		m.request.typ = value
	}
	s.allowMarks(m.marks, string(m.role), "name", "with")
	if !m.marks.has("internal") && suggestsInternal(decl.Doc) {
		s.report(m.at, "%s is a signal, which cannot be internal; reword its comment, and give it no route", m.goName)
	}
	k.methods = append(k.methods, m)
}

// isEmpty reports whether t is a struct that can only contribute methods.
func isEmpty(t types.Type) bool {
	structure, ok := t.Underlying().(*types.Struct)
	return ok && !slices.ContainsFunc(slices.Collect(structure.Fields()), func(v *types.Var) bool { return !v.Embedded() || !isEmpty(v.Type()) })
}

// hasWorkflows reports whether the package needs the handles through which runs use its kinds.
func (s *source) hasWorkflows() bool {
	return slices.ContainsFunc(s.kinds, func(k *kind) bool { return k.form == formWorkflow })
}
