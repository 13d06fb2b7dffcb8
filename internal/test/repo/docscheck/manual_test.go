package docscheck

import (
	"flag"
	"os"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/quern-io/quern/internal/observe/exposition"
	"github.com/quern-io/quern/internal/test/repo/manual"
)

var write = flag.Bool("write", false, "write the generated tables into the pages, as make docs does")

// TestGenerated checks that the tables between the "generated" and "end" markers match the code.
// It is not parallel, so that with -write the other tests read the updated pages.
func TestGenerated(t *testing.T) {
	w := manual.New(root)
	for _, doc := range documents(t) {
		page := read(t, doc)
		filled, err := w.Fill(page)
		switch {
		case err != nil:
			t.Errorf("%s: %v", doc, err)
		case filled == page:
		case !*write:
			t.Errorf("%s has generated tables that are out of date; run make docs", doc)
		default:
			if err := os.WriteFile(filepath.Join(root, doc), []byte(filled), 0o644); err != nil {
				t.Error(err)
			}
		}
	}
}

// This pattern matches a metric name, and captures the name without the suffix of a histogram's
// series.
var metric = regexp.MustCompile(`\b(quern_(?:authority|backup|client|kind|lease|method|placement|queue|routing|server|shard|store|workflow)_\w+?)(?:_bucket|_sum|_count)?\b`)

// TestMetricNames checks that every metric in the documentation exists.
func TestMetricNames(t *testing.T) {
	t.Parallel()
	known := make(map[string]bool)
	for _, m := range exposition.Metrics {
		known[m.Name] = true
	}
	for _, doc := range documents(t) {
		if doc == "CHANGELOG.md" { // its upgrade steps name the metrics that are gone
			continue
		}
		for _, m := range metric.FindAllStringSubmatch(read(t, doc), -1) {
			if !known[m[1]] {
				t.Errorf("%s mentions %s, but there is no such metric", doc, m[1])
			}
		}
	}
}
