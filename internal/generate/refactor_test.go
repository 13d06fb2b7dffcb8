package generate

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/quern-io/quern/internal/test/rig/seeds"
	"github.com/quern-io/quern/internal/test/rig/tier"
)

// A program is a package with one kind, which refactorings change.
type program struct {
	methods    []sketch
	names      map[string]string // the current Go names of the words in braces
	extras     map[string]string // further files, without their package clause
	constraint string            // of all files
}

// A sketch is a method. In its code, "@" stands for package grains.
type sketch struct {
	id, code      string
	internal      string // the mark, if any
	named         bool   // whether a mark keeps its id as its name
	owner, prefix string // its receiver's type, and the spelling of "@"
	file          string
}

func newProgram() program {
	p := program{extras: make(map[string]string), names: make(map[string]string), methods: []sketch{
		{id: "Renew", code: `(t *@Turn) { {Account}Tasks.{Collect}.Start(t, 9); SendTo{Account}(t, "b").{Deposit}(7); SendTo{Account}(t, "b").{Fee}() }`},
		{id: "Deposit", code: `(*@Turn, int) error { return closed }`},
		{id: "Fee", code: `(*@Turn) error { return closed }`, internal: "//quern:internal"},
		{id: "Collect", code: `(_ *@TaskTurn, n int) int { return 100 * n }`},
		{id: "CollectDone", code: `(_ *@Turn, r @Result[int, int]) { a.Cents += r.Reply }`},
		{id: "DepositRefused", code: `(_ *@Turn, r @Refused[int]) { a.Cents += r.In }`},
		{id: "lost", code: `(*@Turn, @Refused[@EncodedCall]) { a.Cents += 50 }`},
		{id: "Save", code: `({primary} {Writer}, _ *@SlowTurn) string { return {primary}.Write() }`},
		{id: "Load", code: `({replica} {Reader}, _ *@SlowTurn) string { return {replica}.Read() }`},
		{id: "Balance", code: `(*@View) int { return a.Cents }`},
	}}
	for _, word := range []string{"Account", "primary", "replica", "Writer", "Reader"} {
		p.names[word] = word
	}
	for i := range p.methods {
		m := &p.methods[i]
		m.owner, m.prefix = "{Account}", "grains."
		m.file = "a.go"
		p.names[m.id] = m.id
	}
	return p
}

const (
	importGrains = "import \"github.com/quern-io/quern/grains\"\n"
	aliases      = `type (Turn = grains.Turn; SlowTurn = grains.SlowTurn; TaskTurn = grains.TaskTurn; View = grains.View
	EncodedCall = grains.EncodedCall; Result[Q, A any] = grains.Result[Q, A]; Refused[Q any] = grains.Refused[Q])
`
	aliasPackage  = "package app\n" + importGrains + aliases
	sketchImports = importGrains + `import (g "github.com/quern-io/quern/grains"; "bank/go-app/v1")
var _, _, _ = new(grains.Turn), new(g.Turn), new(app.Turn)
`
	sketchTypes = importGrains + "import \"github.com/quern-io/quern/failure\"\n" + aliases + `
const closed = failure.Refusal("CLOSED")

type (
	Books struct{ Cents int }
	Shelf[T any] struct{ Books }
	self = {Account}
	{Writer} interface{ Write() string }
	{Reader} interface{ Read() string }
	db string
)

func (d db) Write() string { return string(d) }
func (d db) Read() string { return string(d) }

//quern:kind
//quern:name Account
type {Account} struct{ Shelf[int] }

func New() *grains.Kind { return New{Account}Kind(db("live"), db("copy")) }
`
)

func (p program) expand(code string) string {
	for word, name := range p.names {
		code = strings.ReplaceAll(code, "{"+word+"}", name)
	}
	return code
}

func (p program) save(t *testing.T, dir string) {
	t.Helper()
	files := map[string]string{"types.go": sketchTypes, "a.go": sketchImports, "z.go": sketchImports, "tagged.go": sketchImports, "x.go": "", "x_test.go": ""}
	maps.Copy(files, p.extras)
	for _, m := range p.methods {
		receiver, marks := "a", m.internal
		if m.id == "Collect" {
			receiver = ""
		}
		if m.named {
			marks += "\n//quern:name " + m.id
		}
		files[m.file] += fmt.Sprintf("\n%s\nfunc (%s *%s) {%s}%s\n", marks, receiver, m.owner, m.id, strings.ReplaceAll(m.code, "@", m.prefix))
	}
	for name, code := range files {
		constraint := p.constraint
		if name == "tagged.go" {
			constraint = "//go:build !lite\n\n"
		}
		save(t, filepath.Join(dir, name), constraint+"package bank\n"+p.expand(code))
	}
}

// refactor returns a changed copy. If the generator may refuse the change, its error must match the pattern.
func (p program) refactor(r *rand.Rand) (_ program, refusal string) {
	p.methods = slices.Clone(p.methods)
	p.names, p.extras = maps.Clone(p.names), maps.Clone(p.extras)
	pick := func(all ...string) string { return all[r.IntN(len(all))] }
	m := &p.methods[r.IntN(len(p.methods))]
	isReceiver := strings.Contains(m.code, "@Re")
	aboutMethod := "(?i)" + strings.NewReplacer("Done", "", "Refused", "", "lost", "lost|other refusals").Replace(m.id)
	switch r.IntN(12) {
	case 0:
		m.file = pick("a.go", "z.go", "tagged.go")
	case 1:
		m.prefix = pick("grains.", "g.", "app.", "")
	case 2, 3:
		m.owner = pick("{Account}", "self", "Books", "Shelf[T]")
		m.named = !isReceiver && (m.named || r.IntN(2) == 0)
		if !isReceiver && !m.named {
			return p, aboutMethod
		}
	case 4:
		p.names[m.id] = pick(p.names[m.id]+"2", lowerFirst(p.names[m.id]), upperFirst(p.names[m.id]))
		return p, aboutMethod
	case 5: // a careful rename
		if !isReceiver {
			m.named = true
			p.names[m.id] += "3"
			p.names[m.id+"Done"], p.names[m.id+"Refused"] = p.names[m.id]+"Done", p.names[m.id]+"Refused"
		}
	case 6:
		word := pick("primary", "replica")
		p.names[word] = pick("main", "writer", "_") + word
		return p, "Kind orders its dependencies"
	case 7:
		p.names[pick("Account", "Writer", "Reader")] += "X"
	case 8:
		p.extras["x.go"] = "var stats struct{ {" + m.id + "} int }\nfunc count() { stats.{" + m.id + "}++ }"
		p.extras["x_test.go"] = "var " + pick("iter", "context", "handles") + " int"
	case 9:
		p.extras["x.go"] = "var _ = (*{Account}).{" + m.id + "}"
		return p, aboutMethod
	case 10:
		p.methods[2].internal = pick("", "// +quern:internal", "//quern internal", "/* quern:internal */")
		return p, "(?i)Fee"
	case 11:
		p.constraint = pick("", "//go:build !lite\n\n", "//go:build !js\n\n")
	}
	return p, ""
}

// checkBindings compares a generated file with the program, without the help of readBindings.
func (p program) checkBindings(t *testing.T, generated string) {
	t.Helper()
	patterns := []string{
		`Kind\(\w+ {Writer}, \w+ {Reader}, more`,
		`state\.{Fee}\(t\)\s*\}\)\.Internal\(\)`,
		`\.{Collect}\(t, in\).*\n.*\s*state\.{CollectDone}\(t, in\)`,
		`OnRefusal\({Account}Methods\.{Deposit},.*\s*state\.{DepositRefused}\(t, in\)`,
		`OnAnyRefusal\(.*\s*state\.{lost}\(t, in\)`,
	}
	for _, id := range []string{"Renew", "Deposit", "Save", "Load", "Balance"} {
		patterns = append(patterns, `Kind, "`+id+`"\)`, `Methods\.{`+id+`}, .*\n.*state\.{`+id+`}\(.*(\n.*nil)?\s*\}\),`)
	}
	for _, pattern := range patterns {
		if !regexp.MustCompile(p.expand(pattern)).MatchString(generated) {
			t.Fatalf("%s does not match\n%s", p.expand(pattern), generated)
		}
	}
}

// refactorAtRandom leaves a program in dir, after a series of changes. It takes back those that the generator refuses.
func refactorAtRandom(t *testing.T, seed uint64, dir string, steps int) {
	t.Helper()
	r := rand.New(rand.NewPCG(seed, 0))
	accepted := newProgram()
	next, refusal := accepted, ""
	for range steps {
		next.save(t, dir)
		switch warnings, err := tryGenerate(dir); {
		case err == nil:
			accepted = next
		case refusal == "" || !regexp.MustCompile(refusal).MatchString(err.Error()):
			t.Fatalf("got %v\n%s\nwant %q for %+v", err, warnings, refusal, next)
		}
		generated, _ := os.ReadFile(filepath.Join(dir, File))
		accepted.checkBindings(t, string(generated))
		next, refusal = accepted.refactor(r)
	}
	accepted.save(t, dir)
}

// TestRefactorings checks that each change keeps all bindings, or is refused by name. The long tier also runs the programs.
func TestRefactorings(t *testing.T) {
	t.Chdir(t.TempDir())
	save(t, "go-app/v1/app.go", aliasPackage)
	for seed := range seeds.Each(t, tier.Size(2, 200)) {
		refactorAtRandom(t, seed, fmt.Sprint("p", seed), tier.Size(10, 30))
	}
}
