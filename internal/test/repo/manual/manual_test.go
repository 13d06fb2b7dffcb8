package manual

import (
	"strings"
	"testing"
)

const root = "../../../.."

func TestFill(t *testing.T) {
	t.Parallel()
	const page = "before\n\n<!-- generated: settings -->\nold\n<!-- end -->\n\nafter\n"
	w := New(root)
	filled, err := w.Fill(page)
	if err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{"before\n\n<!-- generated: settings -->\n| flag |", "| `--http HOST:PORT` | `QUERN_HTTP` | 127.0.0.1:7412 |", "|\n<!-- end -->\n\nafter\n"} {
		if !strings.Contains(filled, want) {
			t.Errorf("no %q in\n%s", want, filled)
		}
	}
	if again, err := w.Fill(filled); again != filled || err != nil {
		t.Errorf("filled twice it is another page: %v", err)
	}
	if _, err := w.Fill("<!-- generated: nothing -->\n<!-- end -->\n"); err == nil || !strings.Contains(err.Error(), `"nothing"`) {
		t.Errorf("an unknown table: %v", err)
	}
}

// TestTables checks a few rows of each table.
func TestTables(t *testing.T) {
	t.Parallel()
	s := newSource(root)
	for name, rows := range map[string][]string{
		"settings":        {"| `--node NAME` | `QUERN_NODE` | the host name | "},
		"decisions":       {"| [0001](adr/0001-turns-on-callers.md) | Turns run on the callers' goroutines |"},
		"methods":         {"| `MapService` | `Put`, `Get`, "},
		"exit-codes":      {"| 2 | usage error |"},
		"lock-exit-codes": {"| 125 (123) | the lock was lost, and CMD was terminated |"},
		"errors":          {"| `OUTCOME_UNKNOWN` | unknown |", "| `LIMIT` | no |"},
		"metrics":         {"| `quern_store_open` | 1 while", "| `quern_lease_renewals_total{result}` | "},
		"limits":          {"| key | 512 bytes | `INVALID_KEY` |", "| request | 1 MiB |", "| lease or wait time of a lock | 24 hours |"},
	} {
		text, err := tables[name](s)
		if err != nil {
			t.Error(err)
		}
		for _, row := range rows {
			if !strings.Contains(text, row) {
				t.Errorf("%s: no %q in\n%s", name, row, text)
			}
		}
	}
}

func TestGroup(t *testing.T) {
	t.Parallel()
	packages, err := Packages(root)
	if err != nil {
		t.Fatal(err)
	}
	groups := make(map[string]Group)
	for _, p := range packages {
		groups[p.Dir] = p.Group()
	}
	for dir, want := range map[string]Group{
		".":                      Public,
		"grains":                 Public,
		"grains/grainstest":      Public,
		"grains/lock":            Engine,
		"server":                 Engine,
		"internal/text/textfile": Engine,
		"bench":                  Programs,
		"cmd/quern":              Programs,
		"bench/peers":            TestSupport,
		"internal/test/sim":      TestSupport,
		"storage/storagetest":    TestSupport,
	} {
		if got := groups[dir]; got != want {
			t.Errorf("%s is in %q, want %q", dir, got, want)
		}
	}
}

func TestNumber(t *testing.T) {
	t.Parallel()
	s := newSource(root)
	for _, name := range []string{"StoreMemory", "Nothing", "Config"} {
		if n, err := s.number("", name); err == nil {
			t.Errorf("%s is %d", name, n)
		}
	}
}
