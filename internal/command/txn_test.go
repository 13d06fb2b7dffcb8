package command

import (
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"unicode/utf16"

	"github.com/quern-io/quern/internal/test/rig/seeds"
)

const order = `# an order of three
if counter {s}stock >= 3
counter add {s}stock -3

map put {s}order:1 'three, "for" Ann # soon' --if-absent
map get {s}order:1
["map", "put", "{s}note", " a 'b' "]   
counter add {s}orders --ttl 1h   # each day
`

func TestTransactionOfCommands(t *testing.T) {
	try := onNode(t)
	if r := try(order, "txn"); r.code != 1 || !strings.Contains(r.stderr, "CONDITION_FAILED") || r.stdout != "" {
		t.Errorf("without a stock: %+v", r)
	}
	if r := try("", "counter", "get", "{s}orders"); r.stdout != "0\n" {
		t.Errorf("a refused transaction has changed something: %+v", r)
	}
	try("", "counter", "set", "{s}stock", "7")
	r := try(order, "txn", "--id", "1")
	lines := strings.Split(r.stdout, "\n")
	if r.code != 0 || r.stderr != "" || len(lines) != 6 || lines[0] != "4" || lines[2] != `three, "for" Ann # soon` || lines[4] != "1" {
		t.Errorf("with a stock: %+v", r)
	}
	if again := try(order, "txn", "--id", "1"); again != r {
		t.Errorf("a repeat: %+v, want %+v", again, r)
	}
	if r := try("", "map", "get", "{s}note"); r.stdout != " a 'b' \n" {
		t.Errorf("from a JSON array: %+v", r)
	}
	if r := try("", "counter", "get", "--json", "{s}orders"); !strings.Contains(r.stdout, `"value":1`) || strings.Contains(r.stdout, `"ttl_ms":0`) {
		t.Errorf("with --ttl: %+v", r)
	}
	if r := try("counter get {s}stock\nmap get {s}none", "txn", "--json"); r.code != 0 ||
		!strings.HasPrefix(r.stdout, `{"key":"{s}stock","value":4`) || !strings.Contains(r.stdout, "\n"+`{"key":"{s}none","value":"","version":"0","found":false`) {
		t.Errorf("with --json: %+v", r)
	}
}

// TestTransactionFiles checks that a file has the same meaning in any encoding and with any line
// endings.
func TestTransactionFiles(t *testing.T) {
	try := onNode(t)
	clean := "counter add {a}n 2\ncounter add {a}n 3"
	wide := []byte{0xff, 0xfe}
	for _, u := range utf16.Encode([]rune(clean)) {
		wide = append(wide, byte(u), byte(u>>8))
	}
	file := filepath.Join(t.TempDir(), "commands")
	for name, text := range map[string]string{
		"clean": clean, "windows": "\ufeff" + strings.ReplaceAll(clean, "\n", " \r\n") + "\r\n\r\n", "utf-16": string(wide),
		"carriage returns": strings.ReplaceAll(clean, "\n", "\r"), "tabs": strings.ReplaceAll(clean, " ", "\t"),
	} {
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		try("", "counter", "reset", "{a}n")
		if r := try("", "txn", file); r.code != 0 || r.stdout != "2\n5\n" {
			t.Errorf("%s: %+v", name, r)
		}
	}
}

func TestInvalidTransactions(t *testing.T) {
	try := onNode(t)
	for text, says := range map[string]string{
		"":                                      "the transaction has no commands",
		"counter add a\nserve":                  `line 2: "serve" cannot be part`,
		"counter list":                          `line 1: "counter list" cannot be part`,
		"map clear a":                           `line 1: "map clear" cannot be part`,
		"counter watch a":                       `line 1: "counter watch" cannot be part`,
		"counter add a one":                     "line 1: ",
		"counter add a --addr 127.0.0.1:1":      "line 1: --addr applies to the whole transaction",
		"counter add a --id=x":                  "line 1: --id applies to the whole transaction",
		"map put a -":                           "line 1: reading the value from stdin: stdin is not available in a transaction",
		"map put a 'b":                          "line 1: the quote ' is not closed",
		`["map", "get"`:                         "line 1: invalid JSON array",
		"if counter a ~ 3":                      `line 1: invalid comparison "~"`,
		"if map a gone":                         `line 1: invalid map condition "gone"`,
		"if lock a b":                           "line 1: \"b\" is not a fencing token",
		"if it rains":                           "line 1: invalid condition",
		"counter add {n}z\u00a05":               "line 1: U+00A0",
		"counter add a\u200b 5":                 "line 1: U+200B",
		"map put “a” b":                         "line 1: the typographic quote",
		`["map", "put", "a", null]`:             "line 1: invalid JSON array",
		"counter set a 1\ncounter set a":        "line 2: ",
		strings.Repeat("counter add a\n", 1000): "line 129: too many operations: limit 128",
		strings.Repeat("counter add a --ttl 1h\n", 65): "line 65: too many operations: limit 128",
		strings.Repeat("if map a absent\n", 129):       "line 129: too many conditions: limit 128",
		"counter add x 1\nif lock yy 1":                "CROSS_SHARD",
	} {
		if r := try(text, "txn"); r.code == 0 || !strings.Contains(r.stderr, says) {
			t.Errorf("%.60q: %+v, want %q", text, r, says)
		}
	}
	if r := try("", "txn", "no-such-file"); r.code != 1 || !strings.Contains(r.stderr, "no-such-file") {
		t.Errorf("a missing file: %+v", r)
	}
}

// TestSplitTakesWhatWasQuoted quotes random words in every supported style, and checks that split
// returns the original words.
func TestSplitTakesWhatWasQuoted(t *testing.T) {
	t.Parallel()
	random := rand.New(rand.NewPCG(seeds.One(t), 2))
	quote := func(word string) string {
		switch random.IntN(3) {
		case 0:
			return `"` + strings.NewReplacer(`\`, `\\`, `"`, `\"`).Replace(word) + `"`
		case 1:
			return "'" + strings.ReplaceAll(word, "'", `'\''`) + "'"
		default:
			var b strings.Builder
			for _, c := range word {
				b.WriteString(`\` + string(c))
			}
			if word == "" {
				return "''"
			}
			return b.String()
		}
	}
	const alphabet = ` '"\#[]{}aé`
	for range 2000 {
		words, line := []string{}, ""
		for range 1 + random.IntN(4) {
			word := ""
			for range random.IntN(5) {
				all := []rune(alphabet)
				word += string(all[random.IntN(len(all))])
			}
			words = append(words, word)
			line += " " + quote(word)
		}
		if got, err := split(line); err != nil || !slices.Equal(got, words) {
			t.Fatalf("%q: %q, %v, want %q", line, got, err, words)
		}
	}
}

// TestTransactionLinesAreIndependent checks that each line uses all of its own flags and no flags
// from other lines.
func TestTransactionLinesAreIndependent(t *testing.T) {
	try := onNode(t)
	if r := try("counter add a 9 --max 5 --saturate\ncounter add a", "txn"); r.stdout != "5\n6\n" {
		t.Errorf("the second line has the flags of the first: %v", r)
	}
	try("", "counter", "add", "a", "--guard", "l:9")
	if r := try("counter add a --ttl 1h --guard l:8", "txn"); !strings.Contains(r.stderr, "FENCED_TOKEN") {
		t.Errorf("a write under an old token: %v", r)
	}
}

// TestTransactionCostsLittlePerLine checks that the grammar is not rebuilt for each line, which
// would take tens of thousands of allocations. The test counts allocations instead of measuring
// time, because the count does not depend on the load of the machine.
func TestTransactionCostsLittlePerLine(t *testing.T) {
	try := onNode(t)
	cost := func(lines int) float64 {
		return testing.AllocsPerRun(1, func() {
			if r := try(strings.Repeat("counter add a\n", lines), "txn"); r.code != 0 {
				t.Fatal(r)
			}
		})
	}
	if perLine := (cost(33) - cost(1)) / 32; perLine > 2000 {
		t.Errorf("a line takes %.0f allocations", perLine)
	}
}
