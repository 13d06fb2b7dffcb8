package main

import (
	"os"
	"strings"
	"testing"
)

func TestDroppedMarksAreReported(t *testing.T) {
	t.Chdir(t.TempDir())
	if err := os.Mkdir("proto", 0o750); err != nil {
		t.Fatal(err)
	}
	const bound, reported = "g.Pay).Internal()", "would have no effect"
	for _, c := range []struct{ rpcs, want string }{
		{"// quern:internal\n// Pays, at http://quern:7411.\n// quern:slow" + pay, bound},
		{"/* quern:internal\n */" + pay, bound},
		{"rpc Pay(P) returns (Q) {} // quern:internal", reported},
		{get + " // quern:internal\n// quern:internal" + pay, reported},
		{"rpc Pay(P) /* quern:internal */ returns (Q);", reported},
		{pay + "\n\n// quern:internal", reported},
	} {
		text := account(c.rpcs)
		if err := os.WriteFile("proto/bank.proto", []byte(head+text), 0o600); err != nil {
			t.Fatal(err)
		}
		if got := outcome(t, text, "", true); !strings.Contains(got, c.want) {
			t.Errorf("%s\nwant %s, got\n%.200s", c.rpcs, c.want, got)
		}
	}
}
