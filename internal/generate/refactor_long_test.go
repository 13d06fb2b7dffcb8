//go:build long

package generate

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/quern-io/quern/internal/test/rig/seeds"
)

// scenario uses a refactored kind through its stored names.
const scenario = `
import ("testing"; "time"; "github.com/quern-io/quern/failure"; "github.com/quern-io/quern/grains/grainstest"; "errors")

func run(t *testing.T, k *grains.Kind) {
	type none = struct{}
	ctx, w := t.Context(), grainstest.New(t, k)
	_, err := grains.Write[none, none]("Account", "Renew").Call(ctx, w, "a", none{})
	w.Advance(time.Minute)
	cents, _ := grains.Read[none, int]("Account", "Balance").Call(ctx, w, "a", none{})
	saved, _ := grains.Write[none, string]("Account", "Save").Call(ctx, w, "a", none{})
	loaded, _ := grains.Write[none, string]("Account", "Load").Call(ctx, w, "a", none{})
	_, fee := grains.Write[none, none]("Account", "Fee").Call(ctx, w, "a", none{})
	if err != nil || cents != 957 || saved != "live" || loaded != "copy" || !errors.Is(fee, failure.Denied) {
		t.Error(err, cents, saved, loaded, fee)
	}
}
`

func TestRefactoredProgramsBehaveAsBefore(t *testing.T) {
	root, _ := filepath.Abs("../..")
	mod, _ := os.ReadFile("../../go.mod")
	sum, _ := os.ReadFile("../../go.sum")
	t.Chdir(t.TempDir())
	save(t, "go.mod", strings.Replace(string(mod), module, "bank", 1)+fmt.Sprintf("require %s v0.0.0\nreplace %[1]s => %q\n", module, root))
	save(t, "go.sum", string(sum))
	save(t, "go-app/v1/app.go", aliasPackage)
	imports, tests := importGrains, ""
	for seed := range seeds.Each(t, 40) {
		refactorAtRandom(t, seed, fmt.Sprint("p", seed), 30)
		imports += fmt.Sprintf("import p%d \"bank/p%[1]d\"\n", seed)
		tests += fmt.Sprintf("func TestSeed%d(t *testing.T) { run(t, p%[1]d.New()) }\n", seed)
	}
	save(t, "all_test.go", "package all\n"+imports+scenario+tests)
	if out, err := exec.Command("go", "test", "-vet=off").CombinedOutput(); err != nil {
		t.Errorf("%v: %s", err, out)
	}
}
