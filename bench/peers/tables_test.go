//go:build long

package peers

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// manualPage shows some rows and columns of some tables.
const manualPage = "../../docs/reference/benchmarks.md"

// pageEnv names a copy of manualPage into which this run writes its figures.
const pageEnv = "QUERN_BENCH_PEERS_PAGE"

// ratioColumn is the column heading if a table has only one column of ratios.
const ratioColumn = "throughput ratio"

// table holds the results of a comparison. The table has a row for each combination of
// load and peer, and a column for each setting.
type table struct {
	subject  string // the heading of the first column; the default is "load"
	settings []string
	rows     [][2]string          // load and peer
	cells    map[[3]string]string // by load, peer and setting
}

// compare adds to the table the ratio of contender i's throughput to each peer's. The first
// row also shows the contender's throughput.
func (f *table) compare(load, setting string, r Result, i int, peers ...int) {
	rate := ", " + perSecond(r.Rate(i).Median)
	for _, peer := range peers {
		f.set(load, r.Names[peer], setting, r.Ratio(i, peer).cell()+rate)
		rate = ""
	}
}

// cell formats a spread for a table.
func (s Spread) cell() string {
	return fmt.Sprintf("**%s** (%s to %s)", short(s.Median), short(s.Min), short(s.Max))
}

func (f *table) set(load, peer, setting, text string) {
	if !slices.Contains(f.settings, setting) {
		f.settings = append(f.settings, setting)
	}
	if row := [2]string{load, peer}; !slices.Contains(f.rows, row) {
		f.rows = append(f.rows, row)
	}
	if f.cells == nil {
		f.cells = make(map[[3]string]string)
	}
	f.cells[[3]string{load, peer, setting}] = text
}

// String returns the table in Markdown. The column for peers is omitted if the table has no peers.
func (f *table) String() string {
	head := []string{cmp.Or(f.subject, "load")}
	if slices.ContainsFunc(f.rows, func(row [2]string) bool { return row[1] != "" }) {
		head = append(head, "compared with")
	}
	var b strings.Builder
	line := func(cells ...string) { fmt.Fprintf(&b, "| %s |\n", strings.Join(cells, " | ")) }
	line(slices.Concat(head, f.settings)...)
	b.WriteString(strings.Repeat("|---", len(head)+len(f.settings)) + "|\n")
	for _, row := range f.rows {
		cells := slices.Clone(row[:len(head)])
		for _, setting := range f.settings {
			cells = append(cells, f.cells[[3]string{row[0], row[1], setting}])
		}
		line(cells...)
	}
	return b.String()
}

// excerpt returns the rows and the columns that the given Markdown table has too.
func (f *table) excerpt(shown string) *table {
	head, body, _ := strings.Cut(shown, "\n")
	part := &table{subject: f.subject}
	for _, row := range f.rows {
		start := "\n| " + row[0] + " |"
		if row[1] != "" {
			start += " " + row[1] + " |"
		}
		for _, setting := range f.settings {
			if strings.Contains(body, start) && strings.Contains(head, "| "+setting+" |") {
				part.set(row[0], row[1], setting, f.cells[[3]string{row[0], row[1], setting}])
			}
		}
	}
	return part
}

// publish logs the table, unless the test has failed. If the manual shows a part of the table, publish
// also writes that part into the page that pageEnv names.
func (f *table) publish(t *testing.T) {
	t.Helper()
	if t.Failed() || len(f.rows) == 0 {
		return
	}
	t.Logf("results:\n%s", f)
	name := os.Getenv(pageEnv)
	if name == "" {
		return
	}
	shown, ok := shownTables(t)[t.Name()]
	if !ok {
		return
	}
	page, err := os.ReadFile(name)
	if err != nil {
		t.Fatal(err)
	}
	filled, ok := fill(string(page), t.Name(), f.excerpt(shown).String())
	if !ok {
		t.Fatalf("%s has no place for the table of %s", name, t.Name())
	}
	if err := os.WriteFile(name, []byte(filled), 0o600); err != nil {
		t.Fatal(err)
	}
}

// shownTables returns the tables of manualPage by the names of their tests.
func shownTables(t *testing.T) map[string]string {
	t.Helper()
	page, err := os.ReadFile(manualPage)
	if err != nil {
		t.Fatal(err)
	}
	tables := make(map[string]string)
	for _, m := range regexp.MustCompile(`(?s)<!-- measured: (Test\w+) -->\n(.*?)<!-- end -->`).FindAllStringSubmatch(string(page), -1) {
		tables[m[1]] = m[2]
	}
	return tables
}

// fill replaces the text between the page's markers for the named table.
func fill(page, name, text string) (filled string, ok bool) {
	begin := "<!-- measured: " + name + " -->\n"
	before, rest, found := strings.Cut(page, begin)
	_, after, ended := strings.Cut(rest, "<!-- end -->")
	return before + begin + text + "<!-- end -->" + after, found && ended
}

// short formats a figure with about three significant digits.
func short(figure float64) string {
	switch {
	case figure < 10:
		return fmt.Sprintf("%.2f", figure)
	case figure < 100:
		return fmt.Sprintf("%.1f", figure)
	default:
		return fmt.Sprintf("%.0f", figure)
	}
}

func callersOf(n int) string {
	if n == 1 {
		return "1 caller"
	}
	return fmt.Sprintf("%d callers", n)
}

func perSecond(rate float64) string {
	switch {
	case rate < 1e3:
		return fmt.Sprintf("%.0f/s", rate)
	case rate < 1e6:
		return short(rate/1e3) + " k/s"
	default:
		return short(rate/1e6) + " M/s"
	}
}

func TestTable(t *testing.T) {
	t.Parallel()
	r := Result{Names: []string{"quern", "map", "Redis"}, Rates: [][]float64{{2e6, 4e6, 3e6}, {4e6, 4e6, 4e6}, {1e5, 1e5, 1e5}}}
	var all table
	all.compare("1 caller", "memory store", r, 0, 1, 2)
	all.compare("1 caller", "embedded store", r, 1, 2)
	all.set("8 callers", "", "memory store", perSecond(45_678))
	const want = `| load | compared with | memory store | embedded store |
|---|---|---|---|
| 1 caller | map | **0.75** (0.50 to 1.00), 3.00 M/s |  |
| 1 caller | Redis | **30.0** (20.0 to 40.0) | **40.0** (40.0 to 40.0), 4.00 M/s |
| 8 callers |  | 45.7 k/s |  |
`
	if got := all.String(); got != want {
		t.Errorf("got\n%swant\n%s", got, want)
	}
	const shown = "| load | compared with | embedded store |\n|---|---|---|\n| 1 caller | Redis | old |\n"
	if got := all.excerpt(shown).String(); got != strings.Replace(shown, "old", "**40.0** (40.0 to 40.0), 4.00 M/s", 1) {
		t.Errorf("the excerpt is\n%s", got)
	}
	var alone table
	alone.set("8 callers", "", "hand-overs", perSecond(456))
	if got := alone.String(); got != "| load | hand-overs |\n|---|---|\n| 8 callers | 456/s |\n" {
		t.Errorf("without peers:\n%s", got)
	}
}

// TestShownTables checks that a comparison measures each table of the manual.
func TestShownTables(t *testing.T) {
	t.Parallel()
	tables := shownTables(t)
	if len(tables) == 0 {
		t.Fatal("the manual has no tables")
	}
	files, err := filepath.Glob("*_test.go")
	if err != nil {
		t.Fatal(err)
	}
	for _, file := range files {
		source, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		for _, test := range regexp.MustCompile(`(?m)^func (TestCompare\w+)\(`).FindAllStringSubmatch(string(source), -1) {
			delete(tables, test[1])
		}
	}
	for name := range tables {
		t.Errorf("%s has a table of %s, but there is no such test", manualPage, name)
	}
}
