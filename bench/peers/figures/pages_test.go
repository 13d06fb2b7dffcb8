package figures

import (
	"encoding/xml"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"testing/fstest"
	"time"
)

// samplePart has two runs, which disagree only about one node.
func samplePart(commit, table string) Part {
	series := func(system string, rates ...int64) Series {
		s := Series{System: system}
		for _, rate := range rates {
			s.Turns = append(s.Turns, Turn{rate, time.Second, time.Second, time.Second / 2})
		}
		return s
	}
	run := func(oneNode, spread Series) []Comparison {
		all := []Series{series(Postgres, 1000, 1000, 1000), oneNode, spread}
		if table == "locks" {
			all = append(all, series(Empty, 9000, 9000, 9000), series("A"+NotDurable, 2000, 2000, 2000), series("B"+NotDurable, 2500, 2500, 2500))
		}
		return []Comparison{{Load{Name: table + " & b"}, all}}
	}
	return Part{table, Setup{commit, "a machine", 3, time.Second}, []string{"PostgreSQL 15"}, [][]Comparison{
		run(series(OneNode, 3500, 500, 3500), series(Spread, 525, 525, 525)),
		run(series(OneNode, 3500, 3500, 3500), series(Spread, 475, 475, 475)),
	}}
}

// samplePages returns a directory whose pages have stale blocks.
func samplePages(t *testing.T) string {
	t.Helper()
	page := func(names ...string) *fstest.MapFile {
		var text string
		for _, name := range names {
			text += "prose\n<!-- figures: " + name + " -->\nstale\n<!-- end -->\n"
		}
		return &fstest.MapFile{Data: []byte(text)}
	}
	dir := t.TempDir()
	pages := fstest.MapFS{readmePath: page("headline"), manualPath: page("bank", "locks", "losses", "agreement")}
	if err := os.CopyFS(dir, pages); err != nil {
		t.Fatal(err)
	}
	return dir
}

// publish publishes parts in a directory, and returns all files by their paths.
func publish(t *testing.T, dir string, parts ...Part) map[string]string {
	t.Helper()
	loads := []string{"bank & b", "locks & b"}
	if err := Publish(dir, dir, Headline{loads, loads}, parts); err != nil {
		t.Fatal(err)
	}
	files := make(map[string]string)
	for _, path := range []string{readmePath, manualPath, chartPath} {
		content, err := os.ReadFile(filepath.Join(dir, path))
		if err != nil {
			t.Fatal(err)
		}
		files[path] = string(content)
	}
	return files
}

func TestPublish(t *testing.T) {
	files := publish(t, samplePages(t), samplePart("abc", "bank"), samplePart("abc", "locks"))
	for _, c := range []struct{ path, want string }{
		{readmePath, "measured commit abc on a machine.\n† marks a figure"},
		{readmePath, "| bank & b | PostgreSQL: **1,000** (1,000 µs) | **3,000** (333 µs) † |  | **500** (2,000 µs) |"},
		{readmePath, "| locks & b | B, not durable: **2,500** (400 µs); PostgreSQL: **1,000** (1,000 µs) |"},
		{manualPath, "| Quern, one node | 3,000 | 333 | 167 | **3.00** | 40% † |"},
		{manualPath, "| Quern, three nodes, spread | 500 | 2,000 | 1,000 | **0.50** | 11% |"},
		{manualPath, "Each load had 6 rounds, in 2 runs together."},
		{manualPath, "(2.00) |\n| locks & b | A, not durable |"}, // the empty handler is not a faster peer
		{manualPath, "-|\n| bank & b | PostgreSQL | three nodes, spread (2.00) |\n| locks & b |"},
		{manualPath, "The runs agree within 20% on 5 of the 7 ratios on this page. Their median difference is 11%, and the largest is 40%."},
		{chartPath, `width="83.3"`},
	} {
		if got := files[c.path]; !strings.Contains(got, c.want) || strings.Contains(got, "stale") {
			t.Errorf("%s is stale or lacks %q:\n%s", c.path, c.want, got)
		}
	}
	if err := xml.Unmarshal([]byte(files[chartPath]), new(struct{})); err != nil {
		t.Errorf("the chart: %v", err)
	}
}

func TestEachTableKeepsItsCommit(t *testing.T) {
	dir := samplePages(t)
	publish(t, dir, samplePart("abc", "bank"), samplePart("abc", "locks"))
	files := publish(t, dir, samplePart("def", "locks"))
	for want, path := range map[string]string{
		"commit abc on a machine. Peers: PostgreSQL 15.":                       manualPath,
		"commit def on a machine. Peers: PostgreSQL 15.":                       manualPath,
		"| bank & b | PostgreSQL | three nodes, spread (2.00) |":               manualPath,
		"commit abc on a machine, and for other rows commit def on a machine.": readmePath,
	} {
		if !strings.Contains(files[path], want) {
			t.Errorf("%s lacks %q:\n%s", path, want, files[path])
		}
	}
}

func TestPublishWritesAllOrNothing(t *testing.T) {
	for want, c := range map[string]struct {
		headline Headline
		table    string
	}{
		`lacks the block "queues"`:      {Headline{}, "queues"},
		`no table has the load "rents"`: {Headline{Table: []string{"rents"}}, "locks"},
		`no table has the load "rates"`: {Headline{Chart: []string{"rates"}}, "locks"},
	} {
		to := t.TempDir()
		err := Publish(samplePages(t), to, c.headline, []Part{samplePart("abc", "bank"), samplePart("abc", c.table)})
		written, _ := os.ReadDir(to)
		if err == nil || !strings.Contains(err.Error(), want) || len(written) > 0 {
			t.Errorf("got %v and the files %v, want only the error %q", err, written, want)
		}
	}
}

func TestOnlyAWholePartOfTheSameSetupIsReused(t *testing.T) {
	path, part := filepath.Join(t.TempDir(), "bank.json"), samplePart("abc", "bank")
	if err := part.Save(path); err != nil {
		t.Fatal(err)
	}
	if got, ok := Saved(path, part.Setup); !ok || !reflect.DeepEqual(got, part) {
		t.Errorf("got %v, want %v", got, part)
	}
	if _, ok := Saved(path, samplePart("def", "bank").Setup); ok {
		t.Error("the part of another commit is reused")
	}
	if err := os.Truncate(path, 300); err != nil {
		t.Fatal(err)
	}
	if _, ok := Saved(path, part.Setup); ok {
		t.Error("an incomplete part is reused")
	}
}

func TestRound(t *testing.T) {
	for v, want := range map[float64]string{0.00042: "0.0004", 0.00097: "0.001", 0.034: "0.03", 9.999: "10.0", 99.97: "100", 999.7: "1,000", 24_349: "24,300", 1_085_001: "1,090,000"} {
		if got := round(v); got != want {
			t.Errorf("%v is %s, want %s", v, got, want)
		}
	}
}
