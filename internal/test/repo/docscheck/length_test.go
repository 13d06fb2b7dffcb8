package docscheck

import (
	"path"
	"strings"
	"testing"
)

// TestLength keeps the manual short enough to read. It counts words as wc -w does.
func TestLength(t *testing.T) {
	t.Parallel()
	words := make(map[string]int)
	for _, doc := range documents(t) {
		words[path.Dir(doc)] += len(strings.Fields(read(t, doc)))
	}
	for folder, limit := range map[string]int{"docs/guide": 14_999, "docs/reference": 58_000} {
		switch n := words[folder]; {
		case n == 0:
			t.Errorf("%s has no pages", folder)
		case n > limit:
			t.Errorf("%s has %d words, limit %d; remove what it repeats", folder, n, limit)
		}
	}
}
