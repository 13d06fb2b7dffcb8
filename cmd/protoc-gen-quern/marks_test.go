package main

import (
	"strings"
	"testing"
)

const (
	pay        = "\nrpc Pay(P) returns (Q);"
	get        = "\nrpc Get(Q) returns (Q) { option idempotency_level = NO_SIDE_EFFECTS; }"
	watchGet   = "\nrpc WatchGet(Q) returns (stream Q);"
	payMessage = "message P { string payee_key = 1; P next = 2; repeated string all = 3; }\n"
	extension  = `import "google/protobuf/descriptor.proto"; extend google.protobuf.MethodOptions { repeated string quern_mark = 50000; }` + "\n"
)

func account(rpcs string) string { return payMessage + "service Account {\n" + rpcs + "\n}\n" }

// outcome returns the code for a file, or else the plugin's error.
func outcome(t *testing.T, text, parameter string, comments bool) string {
	t.Helper()
	request := compile(t, parameter, sources(map[string]string{"bank.proto": head + text}), "bank.proto")
	if !comments {
		request.ProtoFile[len(request.ProtoFile)-1].SourceCodeInfo = nil
	}
	response := respondTo(t, request)
	if response.GetError() != "" {
		return response.GetError()
	}
	return response.GetFile()[0].GetContent()
}

func TestMarksAreBoundOrReported(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ rpcs, want string }{
		{"//quern:internal" + pay, "g.Pay).Internal()"},
		{"/*\n * quern:internal\n */" + pay, "g.Pay).Internal()"},
		{"// quern:query" + pay, "grains.OnQuery(AccountMethods.Pay, g.Pay)"},
		{"// quern:repeatable\n// quern:refuses A  B_2" + pay, `"Pay").Repeatable().Refuses("A", "B_2"),`},
		{"// quern:with Waits()\n// quern:with NeedsRequest()" + pay, ".Waits(),"},
		{"// quern:with Reaches(next.payee_key)" + pay, ".Reaches(func(in *P) string { return in.GetNext().GetPayeeKey() })"},
		{"// Query with filters, at quern:7411.\n// Quern refuses a second call." + pay, `.Describe("Query with`},
		{"// Request: query text\n// Requires: internal token\n// Pattern: with retries" + pay, `.Describe("Request:`},
		{get + watchGet, "func (h AccountHandle) WatchGet("},

		{"// quern:interal" + pay, "the marks of an rpc are"},
		{"// quern:internal quern:slow" + pay, "nothing may follow"},
		{"// quern:name Deposit" + pay, "by its own name"},
		{"// quern:refuses NoFunds" + pay, "the names that callers see"},
		{"// quern:with UpgradeRequest(f)" + pay, "var _ = AccountMethods.Pay.UpgradeRequest"},
		{"// quern:with Reaches(payee)" + pay, "no single string"},
		{"// quern:with Reaches(all)" + pay, "no single string"},
		{"// quern:with Reaches(next)" + pay, "no single string"},
		{"// quern:slow\n// quern:repeatable" + pay, "only one of"},
		{"// quern:slow" + get, "only reads"},
		{"// quern:query\n// quern:repeatable" + pay, "only reads"},
		{watchGet, "is a streaming rpc"},
		{get + "rpc WatchGet(stream Q) returns (stream Q);", "is a streaming rpc"},
		{get + "rpc WatchGet(Q) returns (stream P);", "return a stream of Q"},
		{pay + "rpc WatchPay(P) returns (stream Q);", "which is a write"},
		{"// quern:internal" + get + watchGet, "which is internal"},
		{get + "\n// quern:internal" + watchGet, "the marks of its read"},
	} {
		if got := outcome(t, account(c.rpcs), "", true); !strings.Contains(got, c.want) {
			t.Errorf("%s\nwant %s, got\n%s", c.rpcs, c.want, got)
		}
	}
}

func TestLookalikesAreReported(t *testing.T) {
	t.Parallel()
	files := []string{
		account(pay + " // quern:internal"),
		account("\n// quern:internal\n" + pay),
		account("rpc Pay(P) returns (Q) {\n// quern:internal\n}"),
		account("rpc Pay(P) returns (Q) {\n// quern:internal\noption deprecated = true; }"),
		"// quern:internal\nservice Account {}",
		"message M {\n// quern:index\nint64 n = 1; }",
		strings.Replace(extension, "quern_mark", "quern_marks", 1),
		strings.Replace(extension, "MethodOptions", "ServiceOptions", 1),
		strings.Replace(extension, "50000", "50000 [retention = RETENTION_SOURCE]", 1),
	}
	for _, comment := range []string{
		"quern: internal", "Quern:internal", "quern :internal", "quern::internal", "quern: interal", "quern internal", "quern-internal",
		"qeurn:internal", "kern:internal", "grains:internal", "@quern:internal", "Pays. quern:internal", "Pays. quern:interal",
		"quern with Reaches(payee_key)", "internal", "quern：internal", "quern.internal", "quern internal: for grains", "quern;internal (for grains)",
	} {
		files = append(files, account("// "+comment+pay))
	}
	for _, text := range files {
		if got := outcome(t, text, "", true); !strings.Contains(got, "would have no effect") {
			t.Errorf("%s\ngot %.200s", text, got)
		}
	}
}

func TestBuildsWithoutComments(t *testing.T) {
	t.Parallel()
	commented := account("// quern:internal" + pay)
	optioned := extension + account(`rpc Pay(P) returns (Q) { option (quern_mark) = "slow"; option (quern_mark) = "internal"; }`)
	for _, c := range []struct {
		text, parameter string
		comments        bool
		want            string
	}{
		{commented, "", false, "has lost its comments"},
		{commented, "marks=options", true, `write option (quern_mark) = "internal"`},
		{optioned, "", true, ".Internal()"},
		{optioned, "marks=options", false, ".Internal()"},
		{optioned, "marks=options", false, "SlowTurn"},
		{strings.Replace(optioned, "internal", "Internal", 1), "marks=options", false, "the marks of an rpc are"},
	} {
		if got := outcome(t, c.text, c.parameter, c.comments); !strings.Contains(got, c.want) {
			t.Errorf("%+v: got %s", c, got)
		}
	}
}
