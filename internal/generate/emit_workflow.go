package generate

import (
	"fmt"
	"os"
	"strings"
)

func (e *emitter) workflow() string { return e.use(workflowPath, "workflow") }

// workflowKind prints the declarations and the constructor of a workflow.
func (e *emitter) workflowKind(k *kind) {
	e.line("// %sMethods declares the workflow, and has the methods of its runs.", k.goName)
	e.line("var %sMethods = %s.New[%s](%[1]sKind)%[4]s\n", k.goName, e.workflow(), e.typeArguments(k, k.main()), e.options(k.marks))
	e.variable(k, "Steps", k.with(roleStep))
	e.signals(k)

	more, parts := e.local("more"), e.local("parts")
	e.beginConstructor(k, "Run as its function", more+" ..."+e.workflow()+".Part")
	e.line("%s := []%s.Part{", parts, e.workflow())
	for _, m := range k.with(roleSignal) {
		e.line("%s.OnSignal(%sSignals.%s),", e.workflow(), k.goName, m.goName)
	}
	for _, m := range k.with(roleStep) {
		e.line("%s.OnStep(%sSteps.%s, %s),", e.workflow(), k.goName, m.goName, e.adapter(k, m))
	}
	e.line("}")
	e.line("%s := %sMethods.Kind(%s, append(%s, %s...)...)", e.local("k"), k.goName, e.adapter(k, k.main()), parts, more)
	e.endConstructor(k)
	e.stepper(k)
}

// signals prints the value of a workflow's struct.
func (e *emitter) signals(k *kind) {
	var fields strings.Builder
	e.line("// %sSignals has the signals of %[1]s. Its methods run on a copy of this value.", k.goName)
	e.line("var %sSignals = %[1]s{", k.goName)
	for _, f := range k.fields {
		if m := k.find(f.name, "", roleSignal); m != nil {
			e.line("%s: %s.NewSignal[%s](%sKind, %q)%s,", f.name, e.workflow(), e.typ(m.request.typ), k.goName, m.name, e.options(m.marks))
			fields.WriteString(f.name + " ")
		}
		fields.WriteString(e.typ(f.typ) + "\n")
	}
	e.line("}\n")
	e.line("// This conversion stops compiling if %s gains a signal.", k.goName)
	e.line("var _ = struct{%s}(%sSignals)\n", strings.TrimSpace(fields.String()), k.goName)
}

// stepper prints the type that runs the steps of a workflow.
func (e *emitter) stepper(k *kind) {
	if len(k.with(roleStep)) == 0 {
		return
	}
	e.line(`// %[1]sStepper runs the steps of %[1]s.
type %[1]sStepper struct{ turn *%[2]s.Run }

// %[1]sStep returns a handle whose methods run a step, and wait for its result.
func %[1]sStep(w *%[2]s.Run) %[1]sStepper { return %[1]sStepper{w} }
`, k.goName, e.workflow())
	for _, step := range k.with(roleStep) {
		m := e.memberOf(k, "Steps", step)
		e.forward(k.goName+"Stepper", m, fmt.Sprintf("%s.Do(h.turn, %s)", m.declared, m.argument()))
	}
}

// queueKind prints the declaration and the constructor of a queue.
func (e *emitter) queueKind(k *kind) {
	job := k.main()
	with := marks{"with": k.marks["with"]} // its retries belong to the constructor
	e.line("// %sMethods declares the queue, and has its methods.", k.goName)
	e.line("var %sMethods = %s.NewQueue[%s](%[1]sKind)%[4]s\n", k.goName, e.workflow(), e.typeArguments(k, job), e.options(with))

	performer, function := "workers", "nil"
	if !k.hasWorkers() {
		performer, function = job.goName, e.adapter(k, job)
	}
	limits := e.local("limits")
	e.beginConstructor(k, performer+" to perform its jobs", limits+" "+e.workflow()+".Limits")
	for _, one := range e.retries(job.marks) {
		e.line("%s.Retries.%s = %s.Or(%[1]s.Retries.%[2]s, %[4]s)", limits, one.field, e.use("cmp", "cmp"), one.value)
	}
	e.line("%s := %sMethods.Kind(%s, %s)", e.local("k"), k.goName, limits, function)
	e.endConstructor(k)
}

// builtIn lists the methods that package workflow gives to each workflow and each queue. In the types, $Q and $A
// stand for the request and the result, and $W and $T for the packages workflow and time.
var builtIn = map[form][]member{
	formWorkflow: {
		{name: "Start", role: roleWrite, parameter: "in", request: "$Q", reply: "$W.Phase"},
		{name: "Cancel", role: roleWrite, parameter: "reason", request: "string", reply: "$W.Phase"},
		{name: "Abort", role: roleWrite, parameter: "reason", request: "string", reply: "$W.Phase"},
		{name: "Retry", role: roleWrite, reply: "$W.Phase"},
		{name: "Erase", role: roleWrite},
		{name: "Status", role: roleRead, reply: "$W.Status[$A]"},
		{name: "History", role: roleRead, parameter: "after", request: "string", reply: "[]$W.Record", onlyCalled: true},
	},
	formQueue: {
		{name: "Add", role: roleWrite, parameter: "job", request: "$W.Job[$Q]", reply: "string"},
		{name: "Retry", role: roleWrite, parameter: "jobID", request: "string"},
		{name: "Drop", role: roleWrite, parameter: "jobID", request: "string"},
		{name: "Interrupt", role: roleWrite, parameter: "jobID", request: "string"},
		{name: "Pause", role: roleWrite, parameter: "paused", request: "bool"},
		{name: "SetLimit", role: roleWrite, parameter: "in", request: "$W.Override"},
		{name: "Stats", role: roleRead, reply: "$W.Stats"},
		{name: "Take", role: roleWrite, parameter: "in", request: "$W.Take", reply: "[]$W.Lease[$Q]", onlyCalled: true},
		{name: "Extend", role: roleWrite, parameter: "token", request: "string", reply: "$T.Time", onlyCalled: true},
		{name: "Finish", role: roleWrite, parameter: "in", request: "$W.Outcome[$A]", onlyCalled: true},
		{name: "Describe", role: roleRead, reply: "$W.QueueInfo", onlyCalled: true},
		{name: "Dead", role: roleRead, parameter: "after", request: "string", reply: "[]$W.DeadJob[$Q]", onlyCalled: true},
		{name: "Pending", role: roleRead, parameter: "from", request: "string", reply: "[]$W.PendingJob", onlyCalled: true},
	},
}

// builtInMember fills in a row of builtIn.
func (e *emitter) builtInMember(k *kind, m member) member {
	main := k.main()
	expand := func(variable string) string {
		switch variable {
		case "Q":
			return e.typ(main.request.typ)
		case "A":
			return e.typ(main.reply)
		case "T":
			return e.use("time", "time")
		default:
			return e.workflow()
		}
	}
	if m.request == "$Q" && main.request.typ == nil {
		m.request = ""
	}
	m.request, m.reply = os.Expand(m.request, expand), os.Expand(m.reply, expand)
	m.parameter = e.parameterName(m.parameter)
	m.declared = k.goName + "Methods." + m.name
	m.about = fmt.Sprintf("%s is described at [%s.%s].", m.name, e.workflow(), upperFirst(string(k.form)))
	return m
}

// wait prints the method of a workflow's handle that returns a run's result.
func (e *emitter) wait(k *kind) {
	m := member{
		name:      "Wait",
		about:     "Wait returns the result or the error of the run once it has ended.",
		parameter: "ctx",
		request:   e.context + ".Context",
		reply:     e.optional(k.main().reply),
	}
	e.forward(k.goName+"Handle", m, k.goName+"Methods.Wait(ctx, h.to, h.key)")
}

// caller prints the type through which a run uses a grain.
func (e *emitter) caller(k *kind, members []member) {
	e.line(`// %[1]sCaller calls one grain of %[1]s from a workflow.
type %[1]sCaller struct {
	turn *%[2]s.Run
	key string
}

// %[1]sFrom returns a handle whose methods are operations of the run w on the grain with the given key.
func %[1]sFrom(w *%[2]s.Run, key string) %[1]sCaller { return %[1]sCaller{w, key} }
`, k.goName, e.workflow())
	if main := k.main(); main != nil {
		do := members[0] // it has the request of Start or Add
		do.name = "Do"
		do.about = "Do is like " + members[0].name + ", but the work belongs to the run, which waits for its result."
		do.reply = e.optional(main.reply)
		e.forward(k.goName+"Caller", do, fmt.Sprintf("%sMethods.Do(h.turn, h.key, %s)", k.goName, do.argument()))
	}
	for _, m := range members {
		function := "Call"
		if m.role == roleRead {
			function = "Read"
		}
		e.forward(k.goName+"Caller", m, fmt.Sprintf("%s.%s(h.turn, %s, h.key, %s)", e.workflow(), function, m.declared, m.argument()))
	}
}
