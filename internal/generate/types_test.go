package generate

import (
	"go/ast"
	"go/build"
	"go/parser"
	"go/token"
	"go/types"
	"os"
	"runtime"
	"strings"
	"testing"
)

// findInBank stands in for the go command, in a module "bank" whose root is the current directory.
func findInBank(_ string, paths []string) (all []listing, _ error) {
	for _, path := range paths {
		if p, err := build.ImportDir(strings.TrimPrefix(path, "bank/"), 0); err == nil {
			all = append(all, listing{ImportPath: path, Name: p.Name, Dir: p.Dir, GoFiles: p.GoFiles})
		}
	}
	return all, nil
}

func tryGenerate(dir string) (warnings string, err error) {
	var out strings.Builder
	err = generator{warnings: &out, find: findInBank, apply: write}.each([]string{dir})
	return out.String(), err
}

// wantGenerated generates the current directory. If warning is empty, there must be none.
func wantGenerated(t *testing.T, code, warning string) {
	t.Helper()
	warnings, err := tryGenerate(".")
	out, _ := os.ReadFile(File)
	if err != nil || !strings.Contains(string(out), code) || !strings.Contains(warnings, warning) || (warning == "") != (warnings == "") {
		t.Errorf("got %v and the warnings %q; want the warning %q, and %q in\n%s", err, warnings, warning, code, out)
	}
}

const mailTask = "func (*Account) Mail(*grains.TaskTurn, string) int\n"

func TestValidGo(t *testing.T) {
	const shared = `package shared
import ("bank/go-app"; "time")
type (Turn = *app.Turn; Text = string; Err = error; Days []time.Month; Inbox[T any] struct{}; Marked struct{})
const Late = "LATE"
func (*Inbox[T]) MailDone(clock func() time.Time, _ Turn, _ app.Result[string, T])
//quern:index
func (*Marked) ByAge() int`
	t.Chdir(t.TempDir())
	save(t, "go-app/app.go", aliasPackage)
	save(t, "shared/shared.go", shared)
	save(t, "shared/v1/api.go", "package sharedv1\ntype Receipt struct{}")
	save(t, "bank_test.go", "package bank\nvar handles int")
	for _, c := range []struct{ imports, embeds, added, code, warning string }{
		{code: `handles2 "`},
		{added: "func (*Account) A(_ *grains.Turn, in struct {\nN int // a number\n})", code: "// a number\n"},
		{added: "func (*Account) A(_func func(), _ *grains.Turn, _type string)", code: "Kind(_func func(), "},
		{added: "func (*Account) A(a AccountHandle, b NotYet, _ *grains.Turn, _ [size]byte)", code: "[[size]byte, struct{}]"},
		{imports: `"bank/shared"`, added: "func (*Account) A(shared.Turn) shared.Err", code: "return struct{}{}, state.A(t)"},
		{imports: `"bank/shared"`, added: "//quern:index\nfunc (*Account) By() shared.Days", code: "Index[Account, time.Month]"},
		{imports: `"bank/shared"`, added: mailTask + "func (*Account) mailDone(*grains.Turn, grains.Result[shared.Text, int])", code: "state.mailDone("},
		{imports: `"bank/shared"`, embeds: "shared.Inbox[int]", added: mailTask, code: "state.MailDone(clock, t, in)"},
		{imports: `"bank/shared"`, embeds: "shared.Inbox[int]", warning: "MailDone is not bound"},
		{imports: `"bank/shared"`, embeds: "shared.Marked", warning: "the marks of ByAge"},
		{imports: `. "bank/shared"`, added: "//quern:refuses Late\nfunc (*Account) A(Turn, []Text)", code: "[[]shared.Text, struct{}](AccountKind, \"A\").\n\t\tRefuses(shared.Late)"},
		{imports: `"bank/shared"; "bank/shared/v1"`, added: "func (*Account) A(*grains.Turn, shared.Text) sharedv1.Receipt", code: `shared "bank/shared"`},
		{imports: `"bank/absent"`, added: "func (*Account) A(*grains.Turn, absent.Page[int])", code: "absent.Page[int]", warning: "cannot read the package bank/absent"},
		{imports: `"github.com/quern-io/quern/workflow"`, added: "func (*Account) A(*grains.Turn, workflow.Done[int])", code: ".Internal()"},
		{imports: `"github.com/quern-io/quern/workflow"`, added: "func (*Account) a(*grains.Turn, *workflow.Done[int])", code: ".Internal()"},
		{embeds: "Part", added: "type Part struct{}\n//quern:index\nfunc (Part) By() int", code: "state.By()"},
		{embeds: "Part", added: "type Part struct{}\nfunc (*Part) A(*grains.Turn)", warning: "put //quern:name A"},
		{embeds: "Part", added: "//quern:kind\ntype Part struct{}\n//quern:internal\nfunc (*Part) A(*grains.Turn)", code: "//\n//quern:serves Account/Pay\n//quern:serves Part/A"},
		{added: "func (*Account) A(context.Context, int) error", warning: "bank.go:13: warning: A is not bound, because its context.Context is not a turn"},
		{added: "func (*Account) A(context.Context)\nvar _ = (*Account).A"},
		{added: mailTask + "func mailDone(*Account, *grains.Turn, grains.Result[string, int])", warning: "not a method of Account"},
		{added: "func (*Account) a(*grains.Turn)", warning: "export it"},
		{added: "func (*Account) a(*grains.Turn)\nfunc f() { for a := range grains.All() { a.a(nil) } }"},
		{added: "func (*Account) A(*grains.Turn, grains.Entry[int])", warning: "make up the entries"},
		{added: "//quern with Reaches(to)\nfunc (*Account) A(*grains.Turn)", warning: "write //quern:with"},
		{added: "// A is not\n// internal.\nfunc (*Account) A(*grains.Turn)"},
	} {
		_ = os.Remove(File)
		save(t, "bank.go", strings.NewReplacer(`/grains"`, `/grains"; `+c.imports, "Cents int64", c.embeds).Replace(account)+c.added)
		wantGenerated(t, c.code, c.warning)
	}
}

func TestNearlyInternalOpensNothing(t *testing.T) {
	const method = "\nfunc (*Account) A(*grains.Turn)"
	for _, comment := range []string{"//quern internal", "//quern private", "//qeurn:internal", "// A adds. quern:internal", "// quern internal (only for Bank)"} {
		t.Chdir(t.TempDir())
		save(t, "bank.go", account+comment+method)
		wantError(t, Write(t.Output()), "Account/A would be public")
		generateFrom(t, account+method)
		save(t, "bank.go", account+comment+method)
		wantGenerated(t, "", "write //quern:internal")
	}
}

func TestBuildConstraints(t *testing.T) {
	const usage = "package bank\n" + importGrains + "func (*Account) Usage(*grains.View)"
	t.Chdir(t.TempDir())
	save(t, "bank_plan9_arm.go", "//go:build pro || trial\n\n"+account)
	save(t, "free.go", "//go:build !pro\n\npackage bank\nfunc NewAccountKind()")
	wantGenerated(t, "//go:build (pro || trial) && plan9 && arm\n", "")
	if err := Stale("."); err != nil {
		t.Error(err)
	}

	t.Chdir(t.TempDir())
	save(t, "bank.go", account)
	save(t, "usage_"+runtime.GOOS+".go", usage)
	wantGenerated(t, "state.Usage(t)", "Usage is a read handler, but its file has the build constraint")
	save(t, "other.go", "//go:build !"+runtime.GOOS+"\n\n"+usage)
	wantGenerated(t, "state.Usage(t)", "")
	save(t, "pro.go", "//go:build pro\n\npackage bank\n//quern:kind\ntype Audit struct{}")
	wantGenerated(t, "", "pro.go:4: warning: this kind is left out")
	save(t, "other.go", "//go:build !"+runtime.GOOS+"\n\n"+strings.Replace(usage, "func", "//quern:internal\nfunc", 1))
	wantError(t, Write(t.Output()), "the same marks on all platforms")
}

func TestChangesThatWouldCompile(t *testing.T) {
	const before = account + mailTask + `func (*Account) mailDone(*grains.Turn, grains.Result[string, int])
func (*Account) payRefused(*grains.Turn, grains.Refused[int64])
//quern:internal
func (*Account) Fee(primary Writer, replica Reader, _ *grains.Turn)
//quern:index
func (*Account) By() int
var Log = grains.NewFeed[int](AccountKind, "log")
func target(string) string
//quern:with Reaches(target)
func (*Account) Move(*grains.Turn, string)
`
	t.Chdir(t.TempDir())
	previous := generateFrom(t, before)
	for _, c := range []struct{ old, changed, refusal, warning string }{
		{old: "(*Account) mailDone", changed: "mailDone", refusal: "no longer receive the results of Mail"},
		{old: "(*Account) payRefused", changed: "payRefused", refusal: "no longer receive the refusals of Account/Pay"},
		{old: "//quern:internal", refusal: "Account/Fee would become public"},
		{old: "//quern:with Reaches(target)", refusal: "no longer check a key in the request of Account/Move"},
		{old: "Reaches(target)", changed: `Once("a")`, refusal: "belongs to a single call"},
		{old: "primary", changed: "writer", refusal: "(replica, writer) in place of (primary, replica)"},
		{old: "primary Writer", changed: "writer Execer", refusal: "orders its dependencies"},
		{old: "primary Writer, replica", changed: "replica Writer, primary", refusal: "orders its dependencies"},
		{old: "primary Writer, replica Reader", changed: "b B, a A", refusal: "orders its dependencies"},
		{old: "primary Writer", changed: "main Execer"},
		{old: "primary Writer", changed: "cards Cards, primary Writer"},
		{old: "//quern:index", warning: "no longer has the index By"},
		{old: "grains.NewFeed[int]", changed: "newLog", warning: "no longer keeps Log"},
	} {
		save(t, File, strings.Replace(previous, "\nconst", "\n<<<<<<< ours\n=======\n>>>>>>> theirs\nconst", 1))
		save(t, "bank.go", strings.Replace(before, c.old, c.changed, 1))
		if c.refusal == "" {
			wantGenerated(t, "", c.warning)
		} else {
			wantError(t, Write(t.Output()), c.refusal)
		}
	}
}

func TestTheCompilerNoticesANewReceiver(t *testing.T) {
	t.Chdir(t.TempDir())
	_, assertion, _ := strings.Cut(generateFrom(t, account+mailTask), "func _() {")
	assertion, _, _ = strings.Cut(assertion, "\n}")
	for added, compiles := range map[string]bool{"": true, "func (*Account) mailDone() {}": false, "func (*Part) PayRefused() {}": false} {
		fset := token.NewFileSet()
		file, _ := parser.ParseFile(fset, File, "package bank; type (Part int; Account struct{ Part }); func _() {"+assertion+"}\n"+added, 0)
		if _, err := new(types.Config).Check("bank", fset, []*ast.File{file}, nil); (err == nil) != compiles {
			t.Errorf("with %q, got %v", added, err)
		}
	}
}
