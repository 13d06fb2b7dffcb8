package main

import (
	"bytes"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
)

const head = `syntax = "proto3";
package bank.v1;
option go_package = "example.com/bankv1";
message Q {}
message AccountState {}
`

func TestRefusals(t *testing.T) {
	t.Parallel()

	for name, c := range map[string]struct{ proto, want string }{
		"no state": {
			proto: "service Audit {}",
			want: "bank.proto:6:1: Audit has no state: declare a message AuditState here or in an imported file, or, " +
				"if the service is not a grain, exclude it with the parameter skip=bank.v1.Audit",
		},
		"two invalid marks": {
			proto: "service Account {\n  // quern:slow now\n  rpc Credit(Q) returns (Q); // quern:internal\n}",
			want: `bank.proto:8:3: Account.Credit cannot have the mark "quern:slow now": nothing may follow slow` + "\n" +
				`bank.proto:8:3: the comment "quern:internal" would have no effect: write a mark like quern:internal, ` +
				"on a line of its own directly above an rpc, or reword the comment",
		},
		"a message with a name of the kind": {
			proto: "service Account {}\nmessage AccountKind {}",
			want:  "bank.proto:6:1: the code for Account declares the Go name AccountKind, which the code for bank.v1.AccountKind also declares: rename one of them",
		},
		"an enum with a name of the handle": {
			proto: "service Account {}\nenum AccountHandle { ZERO = 0; }",
			want:  "bank.proto:6:1: the code for Account declares the Go name AccountHandle, which the code for bank.v1.AccountHandle also declares: rename one of them",
		},
		"a nested message": {
			proto: "service My_Account {}\nmessage My_AccountState {}\nmessage My { message AccountAt {} }",
			want:  "bank.proto:6:1: the code for My_Account declares the Go name My_AccountAt, which the code for bank.v1.My.AccountAt also declares: rename one of them",
		},
		"a value of an enum": {
			proto: "service My_Account {}\nmessage My_AccountState {}\nenum My { AccountKind = 0; }",
			want:  "bank.proto:6:1: the code for My_Account declares the Go name My_AccountKind, which the code for bank.v1.AccountKind also declares: rename one of them",
		},
		"a field of a oneof": {
			proto: "service My_Account {}\nmessage My_AccountState {}\nmessage My { oneof one { bool account_at = 1; } }",
			want:  "bank.proto:6:1: the code for My_Account declares the Go name My_AccountAt, which the code for bank.v1.My.account_at also declares: rename one of them",
		},
		"two services": {
			proto: "service Account {}\nservice NewAccount {}\nmessage NewAccountState {}",
			want:  "bank.proto:7:1: the code for NewAccount declares the Go name NewAccountKind, which the code for bank.v1.Account also declares: rename one of them",
		},
		"two rpcs": {
			proto: "service Account {\n  rpc get_all(Q) returns (Q);\n  rpc GetAll(Q) returns (Q);\n}",
			want:  "bank.proto:8:3: Account.GetAll gets the Go name GetAll, which get_all also gets: rename one of them",
		},
		"an rpc with the name that another gets": {
			proto: "service Account {\n  rpc Once(Q) returns (Q);\n  rpc Once_(Q) returns (Q);\n}",
			want:  "bank.proto:8:3: Account.Once_ gets the Go name Once_, which Once also gets: rename one of them",
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()

			response := respondTo(t, compile(t, "", sources(map[string]string{"bank.proto": head + c.proto}), "bank.proto"))
			if response.GetError() != c.want || len(response.GetFile()) > 0 {
				t.Errorf("%d files and the error\n%s\nwant\n%s", len(response.GetFile()), response.GetError(), c.want)
			}
		})
	}
}

// TestTakenNames checks that a handle gives way to any other owner of its names.
func TestTakenNames(t *testing.T) {
	t.Parallel()

	const service = "service Account { rpc Put(Q) returns (Q); }\n"
	for _, c := range []struct{ other, omitted, kept, owner string }{
		{"message AccountSender {}", "SendToAccount", "AccountIn", "AccountSender"},
		{"message SendToAccount {}", "SendToAccount", "AccountIn", "SendToAccount"},
		{"enum AccountIn { ZERO = 0; }", "AccountIn", "SendToAccount", "AccountIn"},
		{"message AccountTxn {}", "AccountIn", "SendToAccount", "AccountTxn"},
		{"service XKind {} message XKindState {} service SendToX {} message SendToXState {}", "SendToXKind", "XKindIn", "SendToX"},
	} {
		files := generated(t, compile(t, "paths=source_relative", sources(map[string]string{"bank.proto": head + service + c.other}), "bank.proto"))
		code := files["bank_quern.pb.go"]
		note := "// The handle " + c.omitted + " is left out, because the code for bank.v1." + c.owner + " declares"
		if !strings.Contains(code, note) || strings.Contains(code, "func "+c.omitted+"(t") || !strings.Contains(code, "func "+c.kept+"(") {
			t.Errorf("%s: want %s and a note instead of %s, got\n%s", c.other, c.kept, c.omitted, code)
		}
	}
}

// TestSkip checks that a skipped service is not validated and reserves no names.
func TestSkip(t *testing.T) {
	t.Parallel()

	source := head + "service Account {}\nservice NewAccount {}\nservice Audit { rpc Watch(Q) returns (stream Q); }\n"
	for parameter, want := range map[string]int{
		"skip=bank.v1.Audit,skip=bank.v1.NewAccount": 1,
		"skip=bank": 0,
	} {
		files := generated(t, compile(t, parameter, sources(map[string]string{"bank.proto": source}), "bank.proto"))
		if len(files) != want {
			t.Errorf("%s: %d files, want %d", parameter, len(files), want)
		}
	}
}

// TestStateElsewhere checks that the state may be declared in another file, even in another Go
// package.
func TestStateElsewhere(t *testing.T) {
	t.Parallel()

	protos := sources(map[string]string{
		"bank.proto":  head + "service Cart { rpc Fill(Q) returns (Q); }",
		"state.proto": strings.Replace(head, "message Q {}\nmessage AccountState {}", "message CartState {}", 1),
	})
	for parameter, want := range map[string]string{
		"module=example.com": "Fill(state *CartState, ",
		"module=example.com,Mstate.proto=example.com/state": "Fill(state *state.CartState, ",
	} {
		files := generated(t, compile(t, parameter, protos, "bank.proto", "state.proto"))
		if len(files) != 1 || !strings.Contains(files["bankv1/bank_quern.pb.go"], want) {
			t.Errorf("%s: %v", parameter, files)
		}
	}
}

func TestByHand(t *testing.T) {
	t.Parallel()

	request := func(parameter string) string {
		b, err := proto.Marshal(compile(t, parameter, sources(map[string]string{"bank.proto": head}), "bank.proto"))
		if err != nil {
			t.Fatal(err)
		}
		return string(b)
	}
	for name, c := range map[string]struct {
		args          []string
		stdin, stdout string
		stderr        string
		code          int
	}{
		"version":           {args: []string{"--version"}, stdout: "protoc-gen-quern "},
		"help":              {args: []string{"--help"}, stdout: "protoc-gen-quern generates the Go code of grains."},
		"nothing":           {stderr: "protoc-gen-quern generates the Go code of grains.", code: 2},
		"a file":            {args: []string{"bank.proto"}, stderr: "unknown argument \"bank.proto\"\n", code: 2},
		"no request":        {stdin: "hello", stderr: "protoc-gen-quern: reading the request from protoc: ", code: 1},
		"unknown parameter": {stdin: request("plugins=grpc"), stderr: "protoc-gen-quern: unknown parameter \"plugins\": must be ", code: 1},
		"skip nothing":      {stdin: request("skip"), stderr: "protoc-gen-quern: parameter skip: name a service or a package, ", code: 1},
	} {
		var stdout, stderr bytes.Buffer
		code := run(c.args, strings.NewReader(c.stdin), &stdout, &stderr)
		if code != c.code || !strings.HasPrefix(stdout.String(), c.stdout) || !strings.HasPrefix(stderr.String(), c.stderr) {
			t.Errorf("%s: exit code %d, %q, %q", name, code, stdout.String(), stderr.String())
		}
	}
}
