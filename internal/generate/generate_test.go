package generate

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/quern-io/quern/internal/test/rig/untar"
)

// Package internal/test/declared compiles and runs generated code. These tests cover the rest.

// account is a valid package. The tests append their lines from line 13 on.
const account = `package bank

import ("context"; "github.com/quern-io/quern/failure"; "github.com/quern-io/quern/grains")

const NoFunds = failure.Refusal("NO_FUNDS")

//quern:kind
type Account struct{ Cents int64 }

// Pay pays.
func (a *Account) Pay(t *grains.Turn, cents int64) error { return notYetGenerated(AccountKind) }

`

func save(t *testing.T, path, content string) {
	t.Helper()
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
		t.Fatal(err)
	}
}

// generateFrom saves bank.go in the current directory, and returns the generated file.
func generateFrom(t *testing.T, content string) string {
	t.Helper()
	save(t, "bank.go", content)
	if err := Write(t.Output()); err != nil {
		t.Fatal(err)
	}
	out, err := os.ReadFile(File)
	if err != nil {
		t.Fatal(err)
	}
	return string(out)
}

func wantError(t *testing.T, err error, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if err == nil || !strings.Contains(err.Error(), part) {
			t.Fatalf("got %v; want an error with %q", err, part)
		}
	}
}

func TestRemedyOfACheckCoversOtherDirectories(t *testing.T) {
	t.Chdir(t.TempDir())
	save(t, "my bank/bank.go", account)
	wantError(t, Check(t.Output(), "./..."), "run quern generate ./...")
	wantError(t, Check(t.Output(), "my bank"), "run quern generate 'my bank'")
}

func TestMistakesNameTheLineAndTheRemedy(t *testing.T) {
	const task = "func (*Account) Mail(*grains.TaskTurn, string) error\n"
	for _, c := range []struct{ added, line, remedy string }{
		{"func (a Account) Add(*grains.Turn)", "13", "declare it on *Account"},
		{"func (a *Account) Add(grains.Turn)", "13", "write *grains.Turn"},
		{"func (a *Account) Add(_ *grains.Turn, a, b int)", "13", "put them in a struct"},
		{"func (a *Account) Add(*grains.Turn, ...int)", "13", "put them in a struct or a slice"},
		{"func (a *Account) Add(*grains.Turn) (int, int, error)", "13", "more than one reply"},
		{"func (a *Account) Add(*grains.Turn) (error, int)", "13", "make it the last result"},
		{"func (a *Account) Add(*grains.Turn) failure.Refusal", "13", "with the type error"},
		{"func (a *Account) Add(*grains.Turn) *failure.Error", "13", "with the type error"},
		{"func (a *Account) Add(*grains.Turn) *bad\ntype bad int\nfunc (*bad) Error() string", "13", "with the type error"},
		{"func (a *Account) Add(ctx context.Context, t *grains.Turn)", "13", "takes a context"},
		{"func (a *Account) Add(cents int64, t *grains.Turn)", "13", "move a request after the turn"},
		{"func (a *Account) Add(func(), *grains.Turn)", "13", "name it"},
		{"func (a *Account) Add(f func(), t *grains.Turn)\nfunc (a *Account) Sub(f []int, t *grains.Turn)", "14", "one type, or two names"},
		{"func (a *Account) Mail(*grains.TaskTurn)", "13", "remove the name of its receiver"},
		{"func (a *Account) mailDone(*grains.Turn, grains.Result[string, int])", "13", "belongs to no task"},
		{task + "func (a *Account) MailDone(*grains.Turn, grains.Result[string, int])", "14", "grains.Result[string, struct{}]"},
		{task + "func (a *Account) MailDone(*grains.Turn, string)", "14", "grains.Result[string, struct{}]"},
		{task + "func (a *Account) MailDone(*grains.View, grains.Result[string, struct{}])", "14", "let it take a *grains.Turn"},
		{"func (a *Account) addRefused(*grains.Turn, grains.Refused[int])", "13", "//quern:refused"},
		{"func (a *Account) payRefused(*grains.Turn, grains.Refused[int])", "13", "grains.Refused[int64]"},
		{"func (a *Account) Guarded(*grains.Turn)", "13", "//quern:name Guarded"},
		{"func (a *Account) Get(*grains.View)\nfunc (a *Account) WatchGet(*grains.View)", "14", "rename the method"},
		{"func (a *Account) Größe(*grains.View)", "13", "//quern:name with ASCII"},

		{"//quern:internal\nfunc (a *Account) pay(*grains.Turn)", "14", "both have the name Pay"},
		{"//quern:internal\n\nfunc (a *Account) Add(*grains.Turn)", "13", "directly above"},
		{"func (a *Account) Add(*grains.Turn) {} //quern:internal", "13", "a line of its own"},
		{"//quern:internl\nfunc (a *Account) Add(*grains.Turn)", "13", "is not a mark"},
		{"//quern:internal\nfunc (a *Account) add()", "13", "takes no *grains.Turn"},
		{"//quern:name Add\nfunc (a *Account) add(*grains.Turn)", "13", "without //quern:internal"},
		{"//quern:name\nfunc (a *Account) Add(*grains.Turn)", "13", "write //quern:name NAME"},
		{"//quern:name A\n//quern:name B\nfunc (a *Account) Add(*grains.Turn)", "14", "remove one"},
		{"//quern:refuses NO_FUNDS\nfunc (a *Account) Add(*grains.Turn)", "13", "write the Go name"},
		{"//quern:refuses exit()\nfunc (a *Account) Add(*grains.Turn)", "13", "is not a Go name"},
		{"//quern:index\nfunc (a *Account) By() (int, error)", "14", "a value and a bool"},
		{"//quern:index\nfunc (a *Account) By(*grains.View) int", "14", "take no parameters"},
		{"//quern:upgrade 0\nfunc (a *Account) from(*Account)", "13", "The first version is 1"},
		{"//quern:upgrade 1\nfunc (a *Account) from(Account)", "14", "a pointer to the old state"},
		{"//quern:upgrade 1\nfunc (a *Account) x(*Account)\n//quern:upgrade 1\nfunc (a *Account) y(*Account)", "16", "its own version"},
		{"//quern:kind\ntype Empty struct{}", "14", "has no handlers"},
		{"//quern:kind\ntype Count int", "14", "declare it as a struct"},
		{"//quern:kind\n//quern:name Account\ntype Wallet struct{}", "15", "both have the name Account"},
		{"//quern:name Wallet\ntype Other struct{}", "13", "without //quern:kind"},
		{"type Other struct{}\n//quern:internal\nfunc (*Other) Add(*grains.Turn)", "14", "belongs to no kind"},
		{"func (a *Account) Add(x []int, t *grains.Turn)\nfunc (a *Account) Sub(y []int, t *grains.Turn)", "14", "one name, or two types"},
		{"func (a *Account) PayRefused(*grains.Turn, int64)", "13", "r grains.Refused[int64]"},
		{"func (a *Account) payRefused(grains.AnyTurn, grains.Refused[int64])", "13", "must take a *grains.Turn"},
		{task + "func (a *Account) mailDon(*grains.Turn, grains.Result[string, struct{}])", "14", "followed by Done"},
		{task + "func (a *Account) mailDone(*grains.Turn, *grains.Result[string, struct{}])", "14", "and a value"},
		{task + "func (a *Account) mailDone(error)", "14", "or another name"},
		{"//quern:refused AccountMethods.Nope\nfunc (a *Account) lost(*grains.Turn, grains.Refused[int])", "13", "has no write method Nope"},
		{"type Account struct{}", "13", "also declared at bank.go:8"},
		{"var AccountKind = 1", "13", "rename or remove"},
		{"func (a *Account) Add(*grains.Turn) { if }", "13", "correct the syntax"},
	} {
		t.Run(c.remedy, func(t *testing.T) {
			t.Chdir(t.TempDir())
			save(t, "bank.go", account+c.added+"\n")
			wantError(t, Write(t.Output()), "bank.go:"+c.line+":", c.remedy)
			if _, err := os.Stat(File); err == nil {
				t.Error("a file was written")
			}
		})
	}
}

func TestAMarkMayBeTypedLoosely(t *testing.T) {
	for _, mark := range []string{"//quern:internal", "// quern:internal", "//Quern: Internal", "/* quern:internal */", "//quern:internal // for reminders", "//quern:internal \t", "// +quern:internal", "//go:quern:internal"} {
		t.Chdir(t.TempDir())
		if out := generateFrom(t, account+mark+"\n// Add adds.\nfunc (a *Account) Add(*grains.Turn)\n"); !strings.Contains(out, ".Internal()") {
			t.Errorf("%q leaves the method public", mark)
		}
	}
}

func TestWhichMethodsAreBound(t *testing.T) {
	const catchAll = "func (a *Account) other(*grains.Turn, grains.Refused[grains.EncodedCall])\n"
	for added, bound := range map[string]bool{
		catchAll:                              true,
		catchAll + "var _ = (*Account).other": false,
		"type alias = Account\nfunc (*alias) Other(*grains.Turn)": true,
		"func (*Account) Other(grains.AnyTurn)":                   false,
		"func (*Account) other(*grains.Turn)":                     false,
	} {
		t.Chdir(t.TempDir())
		out := generateFrom(t, account+added)
		if strings.Contains(strings.ToLower(out), "other(t") != bound {
			t.Errorf("for %s, got\n%s", added, out)
		}
	}
}

func TestAHandlerThatThisPlatformDoesNotBuild(t *testing.T) {
	t.Chdir(t.TempDir())
	const other = "//go:build pro\n\npackage bank\nimport \"github.com/quern-io/quern/grains\"\nfunc (*Account) add(*grains.Turn)"
	save(t, "pro.go", other)
	generateFrom(t, account)
	save(t, "pro.go", strings.Replace(other, "add", "Add", 1))
	wantError(t, Write(t.Output()), "pro.go:5: Add is a write handler", "a file that all platforms build")
}

func TestAnErrorOfAnotherPackageIsCheckedAtTheStart(t *testing.T) {
	t.Chdir(t.TempDir())
	if out := generateFrom(t, account+"func (*Account) Add(*grains.Turn) *context.Problem"); !strings.Contains(out, `CheckReply[*context.Problem]("Add")`) {
		t.Errorf("got\n%s", out)
	}
}

func TestFilesAsEditorsSaveThem(t *testing.T) {
	t.Chdir(t.TempDir())
	clean := generateFrom(t, account)
	if out := generateFrom(t, "\uFEFF"+strings.ReplaceAll(account, "\n", "\r\n")); out != clean {
		t.Errorf("got\n%s", out)
	}
	save(t, File, strings.ReplaceAll(clean, "\n", "\r\n"))
	if err := Check(t.Output()); err != nil {
		t.Error(err)
	}
	save(t, File, "<<<<<<< ours\n"+clean+"=======\n//quern:serves Account/Theirs\n>>>>>>> theirs\n")
	wantError(t, Write(t.Output()), "Account/Theirs is gone")
}

func TestARenameIsNoticed(t *testing.T) {
	t.Chdir(t.TempDir())
	generateFrom(t, account)
	renamed := strings.Replace(account, "Pay(", "Transfer(", 1)
	save(t, "bank.go", renamed)
	for range 2 {
		wantError(t, Write(t.Output()), "bank.go:11: Account/Pay is gone", "//quern:name Pay")
	}
	kept := strings.Replace(renamed, "// Pay pays.", "//quern:name Pay", 1)
	if out := generateFrom(t, kept); !strings.Contains(out, `(AccountKind, "Pay")`) {
		t.Errorf("got\n%s", out)
	}

	wallet := strings.ReplaceAll(kept, "Account", "Wallet")
	save(t, "bank.go", wallet)
	wantError(t, Write(t.Output()), "the kind Account is gone", "//quern:name Account")
	generateFrom(t, strings.Replace(wallet, "//quern:kind", "//quern:kind\n//quern:name Account", 1))

	save(t, "bank.go", "package bank")
	wantError(t, Write(t.Output()), "the kind Account is gone")
	if err := os.Remove(File); err != nil {
		t.Fatal(err)
	}
	generateFrom(t, renamed)
}

func TestAcceptingAChangeKeepsTheOtherComparisons(t *testing.T) {
	const (
		fee  = "func (*Account) Fee(*grains.Turn) {}\n"
		mail = "func (*Account) Mail(*grains.TaskTurn, int) int { return 0 }\nfunc (*Account) mailDone(*grains.Turn, grains.Result[int, int]) {}\n"
	)
	t.Chdir(t.TempDir())
	generateFrom(t, account+mail+"//quern:internal\n"+fee)
	save(t, "bank.go", account+fee)
	wantError(t, Accept(t.Output(), []string{"Account"}), "--accept Account/Mail", "--accept Account/Fee")
	wantError(t, Accept(t.Output(), []string{"Account/Mail"}), "Account/Fee would become public")
	wantError(t, Accept(t.Output(), []string{"Account/Mail", "Account/Fee", "Account/Pay"}), "Account/Pay has no change")
	var warnings strings.Builder
	if err := Accept(&warnings, []string{"Account/Mail", "Account/Fee"}); err != nil {
		t.Fatal(err)
	}
	if strings.Count(warnings.String(), "accepted: ") != 3 {
		t.Errorf("the warnings do not list the task, its receiver and the fee: %s", &warnings)
	}
	wantError(t, Accept(t.Output(), []string{"Account/Mail"}), "Account/Mail has no change")

	save(t, "bank.go", "package bank")
	if err := Accept(t.Output(), []string{"Account"}); err != nil {
		t.Fatal(err)
	}
}

func TestAStaleFileIsNoticed(t *testing.T) {
	for _, c := range []struct {
		old, changed string
		stale        bool // whether the generated code would behave differently
	}{
		{"// Pay pays.", "//quern:internal", true},
		{"// Pay pays.", "//quern:refuses NoFunds", true},
		{"// Pay pays.", "//quern:name Transfer", true},
		{"// Pay pays.", `var Lines = grains.NewFeed[int](AccountKind, "lines").Public()`, true},
		{"// Pay pays.", "//quern:internal\nfunc (*Account) fee(*grains.Turn)", true},
		{"// Pay pays.", "//quern:index\nfunc (*Account) By() int", true},
		{"grains.Turn", "grains.SlowTurn", true},
		{"// Pay pays.", "// Pay pays at once.", false},
		{"cents int64", "amount int64", false},
	} {
		t.Chdir(t.TempDir())
		before := generateFrom(t, account)
		save(t, "bank.go", strings.Replace(account, c.old, c.changed, 1))
		if err := Stale("."); (err != nil) != c.stale {
			t.Errorf("after %q, Stale returns %v", c.changed, err)
		}
		if err := Check(t.Output()); err == nil {
			t.Errorf("after %q, Check passes", c.changed)
		}
		if after, _ := os.ReadFile(File); string(after) != before {
			t.Errorf("after %q, a check has changed the file", c.changed)
		}
	}
}

// TestTheFileOfTheLastRelease checks that it is not stale, and that its constructor keeps its order.
func TestTheFileOfTheLastRelease(t *testing.T) {
	t.Chdir(filepath.Join(untar.Dir(t, "../test/compat/testdata/releases/last/programs.tar.gz"), "declared"))
	if err := Stale("."); err != nil {
		t.Error(err)
	}
	code, _ := os.ReadFile("account.go")
	save(t, "account.go", strings.ReplaceAll(string(code), "alarm", "siren"))
	wantError(t, Write(t.Output()), "(cards, siren) in place of (alarm, cards)")
	save(t, "account.go", string(code))
	wantGenerated(t, "NewAccountKind(alarm func() error, cards Cards, ", "")
}

func TestPatterns(t *testing.T) {
	t.Chdir(t.TempDir())
	wantError(t, Write(t.Output()), "put the line //quern:kind")
	wantError(t, Write(t.Output(), "missing"), "missing is not a directory")
	for _, dir := range []string{"a/b", "testdata", "vendor/x", ".hidden", "nested"} {
		save(t, dir+"/bank.go", account)
	}
	save(t, "nested/go.mod", "module nested")
	save(t, "a/broken.go", "package a\nfunc {")
	save(t, "a/b/bank_test.go", "package bank_test\nfunc {")
	save(t, "a/b/tool.go", "//go:build ignore\n\npackage main")
	if err := Write(t.Output(), "./..."); err != nil {
		t.Fatal(err)
	}
	deep, _ := filepath.Glob("*/*/quern_gen*")
	shallow, _ := filepath.Glob("*/quern_gen*")
	if all := append(deep, shallow...); len(all) != 1 || filepath.ToSlash(all[0]) != "a/b/"+File {
		t.Errorf("the generated files are %q", all)
	}
}

func TestAHandWrittenFileIsNotOverwritten(t *testing.T) {
	t.Chdir(t.TempDir())
	save(t, "bank.go", account)
	save(t, File, "package bank\n")
	wantError(t, Write(t.Output()), "was not generated")
}
