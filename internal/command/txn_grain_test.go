package command

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire/op"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

func TestTransactionOfGrainCalls(t *testing.T) {
	add := grains.Write[int64, int64]("Account", "Add")
	node, err := quern.Open(t.Context(), quern.Config{Store: quern.StoreMemory, Listen: "127.0.0.1:0", Kinds: []*grains.Kind{
		grains.New("Account", grains.OnWrite(add, func(a *account, _ *grains.Turn, n int64) (int64, error) {
			a.Balance += n
			if a.Balance < 0 {
				return 0, failure.Refusal("NO_FUNDS")
			}
			return a.Balance, nil
		})),
	}})
	if err != nil {
		t.Fatal(err)
	}
	defer node.Close(t.Context())
	file := filepath.Join(t.TempDir(), "txn")
	for _, tt := range []struct{ text, stdout, stderr string }{
		{"grain call Account/Add ann 5\ncounter add fees 2\ngrain call Account/Add bob 7", "5\n2\n7\n", ""},
		{"grain call Account/Add ann 9\ngrain call Account/Add bob -- -9", "", "NO_FUNDS"},
		{"grain call Account/Add ann 1 --id x", "", "whole transaction"},
		{"grain show Account ann", "", "cannot be part of a transaction"},
		{"grain call Account/Add ann 0", "5\n", ""},
	} {
		if err := os.WriteFile(file, []byte(tt.text), 0o600); err != nil {
			t.Fatal(err)
		}
		var stdout, stderr bytes.Buffer
		code := Run(t.Context(), []string{"txn", file, "--addr", node.GRPCAddr()}, &stdout, &stderr)
		if (code == 0) != (tt.stderr == "") || stdout.String() != tt.stdout || !strings.Contains(stderr.String(), tt.stderr) {
			t.Errorf("%q: exit code %d\nstdout: %sstderr: %s", tt.text, code, &stdout, &stderr)
		}
	}

	c, err := client.Dial(t.Context(), node.GRPCAddr())
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	finish := &quernv1.HoldRequest{Kind: "Account", Key: "ann", Step: &quernv1.HoldRequest_Finish{Finish: new(quernv1.HoldFinish)}}
	err = c.Invoke(t.Context(), &handles.Operation{Method: op.Hold, Key: "ann", Request: finish, Reply: new(quernv1.HoldResponse)})
	if !errors.Is(err, failure.Denied) {
		t.Errorf("a client's step of the protocol gets %v", err)
	}
}
