package command

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/grains"
)

func TestTransactionIDDoesNotDependOnTheFirstLine(t *testing.T) {
	add := grains.Write[int64, int64]("Account", "Add")
	node, err := quern.Open(t.Context(), quern.Config{Store: quern.StoreMemory, Listen: "127.0.0.1:0", Kinds: []*grains.Kind{
		grains.New("Account", grains.OnWrite(add, func(a *account, _ *grains.Turn, n int64) (int64, error) {
			a.Balance += n
			return a.Balance, nil
		})),
	}})
	if err != nil {
		t.Fatal(err)
	}
	defer node.Close(t.Context())
	file := filepath.Join(t.TempDir(), "txn")
	commit := func(id string, lines ...string) string {
		if err := os.WriteFile(file, []byte(strings.Join(lines, "\n")), 0o600); err != nil {
			t.Fatal(err)
		}
		var out bytes.Buffer
		Run(t.Context(), []string{"txn", file, "--id", id, "--addr", node.GRPCAddr()}, &out, &out)
		return out.String()
	}
	for i, form := range []string{"counter add %s%d 5", "grain call Account/Add %s%d 5", "map put %s%d five"} {
		ann, bob, cat := fmt.Sprintf(form, "ann", i), fmt.Sprintf(form, "bob", i), fmt.Sprintf(form, "cat", i)
		first := commit("payout-7", ann, bob)
		if strings.Contains(first, "quern") {
			t.Fatalf("%s: %s", ann, first)
		}
		for _, edited := range [][]string{{bob, ann}, {cat, ann, bob}, {bob}, {ann}} {
			if got := commit("payout-7", edited...); !strings.Contains(got, "ID_REUSED") {
				t.Errorf("%q: got %q, want ID_REUSED", edited, got)
			}
		}
		if again := commit("payout-7", ann, bob); again != first {
			t.Errorf("%s: the retry has printed %q, want %q", ann, again, first)
		}
	}
	if got := commit("check", "counter get bob0", "grain call Account/Add bob1 0"); got != "5\n5\n" {
		t.Errorf("bob has %q, want 5 and 5", got)
	}
}
