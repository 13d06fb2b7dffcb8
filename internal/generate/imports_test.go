//go:build system

package generate

import (
	"strings"
	"testing"
)

func TestAPackageWhoseNameDiffersFromItsPath(t *testing.T) {
	t.Chdir(t.TempDir())
	save(t, "go.mod", "module bank\n\ngo 1.27\n")
	save(t, "go-money/money.go", "package money\ntype Cents int64")
	using := account + "func (a *Account) Add(*grains.Turn, money.Cents)\n"
	save(t, "bank.go", using)
	wantError(t, Write(t.Output()), "bank.go:13: no import provides the package money")
	if out := generateFrom(t, strings.Replace(using, `"context"`, `"bank/go-money"`, 1)); !strings.Contains(out, `money "bank/go-money"`) {
		t.Errorf("got\n%s", out)
	}
}
