package main

import (
	"google.golang.org/protobuf/compiler/protogen"
)

// senderNames returns the names of the function and the type of a service's handle for messages.
func senderNames(service *protogen.Service) (function, handle string) {
	return "SendTo" + service.GoName, service.GoName + "Sender"
}

// txnNames returns the names of the function and the type of a service's handle for transactions.
func txnNames(service *protogen.Service) (function, handle string) {
	return service.GoName + "In", service.GoName + "Txn"
}

// leaveOut reports whether other code has a name of a handle, and writes a comment if so. It is no error,
// because releases without these handles have accepted such a file.
func (k grain) leaveOut(g *protogen.GeneratedFile, function, handle string) bool {
	for _, name := range []string{function, handle} {
		if owner := k.owners[name]; owner != k.Desc.FullName() {
			g.P()
			g.P("// The handle ", function, " is left out, because the code for ", owner, " declares the name ", name, ".")
			g.P("// Use ", k.GoName, "Methods instead.")
			return true
		}
	}
	return false
}

// generateSender writes the handle through which a turn sends messages to a kind.
func generateSender(g *protogen.GeneratedFile, k grain) {
	function, handle := senderNames(k.Service)
	if k.leaveOut(g, function, handle) {
		return
	}
	turn := grainsPackage.Ident("AnyTurn")

	g.P()
	g.P("// ", handle, " sends messages to one grain of ", k.Desc.FullName(), ".")
	k.deprecate(g)
	g.P("type ", handle, " struct {")
	g.P("t ", turn)
	g.P("key string")
	g.P("}")

	g.P()
	g.P("// ", function, " returns a handle through which the turn t sends messages to the grain with the given key.")
	k.deprecate(g)
	g.P("func ", function, "(t ", turn, ", key string) ", handle, " { return ", handle, "{t: t, key: key} }")

	for _, m := range k.methods {
		if m.reads() {
			continue
		}
		g.P()
		documentMethod(g, m)
		g.P("func (h ", handle, ") ", handleMethod(m), "(in *", m.Input.GoIdent, ", options ...", grainsPackage.Ident("SendOption"), ") {")
		g.P(k.GoName, "Methods.", m.GoName, ".Send(h.t, h.key, in, options...)")
		g.P("}")
	}
}

// generateTxn writes the handle that adds calls of a kind to a transaction.
func generateTxn(g *protogen.GeneratedFile, k grain) {
	function, handle := txnNames(k.Service)
	if k.leaveOut(g, function, handle) {
		return
	}
	txn := handlesPackage.Ident("Txn")

	g.P()
	g.P("// ", handle, " adds calls of one grain of ", k.Desc.FullName(), " to a transaction.")
	k.deprecate(g)
	g.P("type ", handle, " struct {")
	g.P("txn *", txn)
	g.P("key string")
	g.P("}")

	g.P()
	g.P("// ", function, " returns a handle that adds calls of the grain with the given key to txn.")
	k.deprecate(g)
	g.P("func ", function, "(txn *", txn, ", key string) ", handle, " { return ", handle, "{txn: txn, key: key} }")

	for _, m := range k.methods {
		if m.slow || m.query {
			continue
		}
		g.P()
		documentMethod(g, m)
		g.P("func (h ", handle, ") ", handleMethod(m), "(in *", m.Input.GoIdent, ") ", grainsPackage.Ident("Reply"), "[*", m.Output.GoIdent, "] {")
		g.P("return ", k.GoName, "Methods.", m.GoName, ".In(h.txn, h.key, in)")
		g.P("}")
	}
}
