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

func samplePart(commit, table string) Part {
	series := func(system string, rates ...int64) Series {
		s := Series{System: system}
		for _, rate := range rates {
			s.Turns = append(s.Turns, Turn{rate, time.Second, time.Second})
		}
		return s
	}
	return Part{Setup{commit, "a machine", 3, time.Second}, []string{"PostgreSQL 15"}, []Comparison{{
		Load{table, "a & b", 64},
		[]Series{series(Postgres, 1000, 1000, 1000), series(OneNode, 2000, 7000, 3000), series(Spread, 500, 500, 500)},
	}}}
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
	pages := fstest.MapFS{pagePaths[0]: page("setup", "headline"), pagePaths[1]: page("setup", "bank", "losses", "method")}
	if err := os.CopyFS(dir, pages); err != nil {
		t.Fatal(err)
	}
	return dir
}

func TestPublish(t *testing.T) {
	dir, loads := samplePages(t), []string{"a & b"}
	if err := Publish(dir, dir, Headline{loads, loads}, []Part{samplePart("abc", "bank")}); err != nil {
		t.Fatal(err)
	}
	read := func(path string) string {
		content, err := os.ReadFile(filepath.Join(dir, path))
		if err != nil {
			t.Fatal(err)
		}
		return string(content)
	}
	for want, path := range map[string]string{
		"commit abc on a machine.\n<!-- end -->\nprose\n":                               pagePaths[0],
		"| a & b | **1,000** (1,000 µs) | **3,000** (250 µs) |  | **500** (2,000 µs) |": pagePaths[0],
		"| Quern, one node | 3,000 | 250 | **3.00** (2.00 to 7.00) |":                   pagePaths[1],
		"-:|\n| a & b | PostgreSQL | Quern, three nodes, spread | 2.00 |\n<!-- end":     pagePaths[1],
		`width="83.3"`: chartPath,
	} {
		if got := read(path); !strings.Contains(got, want) || strings.Contains(got, "stale") {
			t.Errorf("%s is stale or lacks %q:\n%s", path, want, got)
		}
	}
	if err := xml.Unmarshal([]byte(read(chartPath)), new(struct{})); err != nil {
		t.Errorf("the chart: %v", err)
	}
}

func TestPublishWritesAllOrNothing(t *testing.T) {
	for want, parts := range map[string][]Part{
		"different setups":                  {samplePart("abc", "bank"), samplePart("def", "bank")},
		`nothing measures the block "bank"`: {samplePart("abc", "locks")},
		`no page has the blocks ["locks"]`:  {samplePart("abc", "bank"), samplePart("abc", "locks")},
		`"a & b" was not measured`:          {{}},
	} {
		to := t.TempDir()
		err := Publish(samplePages(t), to, Headline{Table: []string{"a & b"}}, parts)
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
	for v, want := range map[float64]string{0.034: "0.03", 9.999: "10.0", 99.97: "100", 999.7: "1,000", 24_349: "24,300", 1_085_001: "1,090,000"} {
		if got := round(v); got != want {
			t.Errorf("%v is %s, want %s", v, got, want)
		}
	}
}
