package generate

import "testing"

func TestOnlyHelpersMayBeGeneric(t *testing.T) {
	t.Chdir(t.TempDir())
	generateFrom(t, account+"func (a *Account) convert[T any](_ *grains.Turn, value T) T { return value }\n")
	save(t, "bank.go", account+"func (a *Account) Add[T any](*grains.Turn, T) {}\n")
	wantError(t, Write(t.Output()), "bank.go:13:", "cannot have type parameters")
}
