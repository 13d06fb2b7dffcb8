package generate

import "cmp"

// The handles have the same form as those of protoc-gen-quern.

// handle prints the type that calls and watches a grain.
func (e *emitter) handle(k *kind) {
	e.line(`// %[1]sHandle calls one grain of %[1]s.
type %[1]sHandle struct {
	to %[2]s.Invoker
	key, once string
	guard *%[2]s.Guard
}

// %[1]sAt returns a handle for the grain with the given key.
func %[1]sAt(to %[2]s.Invoker, key string) %[1]sHandle { return %[1]sHandle{to: to, key: key} }

// IdempotencyKey returns a handle whose writes carry the idempotency key id.
func (h %[1]sHandle) IdempotencyKey(id string) %[1]sHandle { h.once = id; return h }

// Once is a synonym for IdempotencyKey.
func (h %[1]sHandle) Once(id string) %[1]sHandle { return h.IdempotencyKey(id) }

// Guarded returns a handle whose writes carry the fencing token in g.
func (h %[1]sHandle) Guarded(g %[2]s.Guard) %[1]sHandle { h.guard = &g; return h }
`, k.goName, e.handles)
	for _, m := range k.with(roleWrite, roleSlow, roleRead) {
		e.call(k, m)
		if m.role == roleRead {
			e.watch(k, m)
		}
	}
}

// request returns the parameter of a handle's method, followed by a comma, and the argument that passes it on.
func (e *emitter) request(m *method) (parameter, argument string) {
	if m.request.typ == nil {
		return "", "struct{}{}"
	}
	name := cmp.Or(m.request.name, "in")
	if e.isTaken(name) {
		name = "in"
	}
	return name + " " + e.typ(m.request.typ) + ", ", name
}

func (e *emitter) call(k *kind, m *method) {
	parameter, argument := e.request(m)
	results := "error"
	if m.reply != nil {
		results = "(" + e.typ(m.reply) + ", error)"
	}
	e.comment(m.about)
	e.line("func (h %sHandle) %s(ctx %s.Context, %s) %s {", k.goName, m.goName, e.context, parameter, results)
	declared := k.goName + "Methods." + m.goName
	if m.role != roleRead {
		e.line("m := %s.IdempotencyKey(h.once)\nif h.guard != nil {\nm = m.Guarded(*h.guard)\n}", declared)
		declared = "m"
	}
	if m.reply != nil {
		e.line("return %s.Call(ctx, h.to, h.key, %s)", declared, argument)
	} else {
		e.line("_, err := %s.Call(ctx, h.to, h.key, %s)\nreturn err", declared, argument)
	}
	e.line("}\n")
}

func (e *emitter) watch(k *kind, m *method) {
	parameter, argument := e.request(m)
	name := prefixed("Watch", m.goName)
	e.line("// %s yields the reply of %s, and then a new reply after each change that alters it.", name, m.goName)
	e.line("func (h %sHandle) %s(ctx %s.Context, %s) %s.Seq2[%s, error] {", k.goName, name, e.context, parameter, e.use("iter", "iter"), e.typ(m.reply))
	e.line("return %sMethods.%s.Watch(ctx, h.to, h.key, %s)", k.goName, m.goName, argument)
	e.line("}\n")
}

// sender prints the type that sends messages to a grain.
func (e *emitter) sender(k *kind) {
	e.line(`// %[1]sSender sends messages to one grain of %[1]s.
type %[1]sSender struct {
	turn %[2]s.AnyTurn
	key string
}

// %[3]s returns a handle whose methods send messages from the turn t to the grain with the given key.
func %[3]s(t %[2]s.AnyTurn, key string) %[1]sSender { return %[1]sSender{t, key} }
`, k.goName, e.grains, prefixed("SendTo", k.goName))
	for _, m := range k.with(roleWrite, roleSlow) {
		parameter, argument := e.request(m)
		e.comment(m.about)
		e.line("func (h %sSender) %s(%soptions ...%s.SendOption) {", k.goName, m.goName, parameter, e.grains)
		e.line("%sMethods.%s.Send(h.turn, h.key, %s, options...)", k.goName, m.goName, argument)
		e.line("}\n")
	}
}

// transaction prints the type that adds calls of a grain to a transaction.
func (e *emitter) transaction(k *kind) {
	e.line(`// %[1]sTxn adds calls of one grain of %[1]s to a transaction.
type %[1]sTxn struct {
	txn *%[2]s.Txn
	key string
}

// %[1]sIn returns a handle whose methods add calls of the grain with the given key to a transaction.
func %[1]sIn(txn *%[2]s.Txn, key string) %[1]sTxn { return %[1]sTxn{txn, key} }
`, k.goName, e.handles)
	for _, m := range k.with(roleWrite, roleRead) {
		parameter, argument := e.request(m)
		e.comment(m.about)
		e.line("func (h %sTxn) %s(%s) %s.Reply[%s] {", k.goName, m.goName, parameter, e.grains, e.typ(m.reply))
		e.line("return %sMethods.%s.In(h.txn, h.key, %s)", k.goName, m.goName, argument)
		e.line("}\n")
	}
}
