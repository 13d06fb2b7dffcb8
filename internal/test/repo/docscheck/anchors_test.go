package docscheck

import (
	"path"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"unicode"
)

// This pattern matches a Markdown heading.
var heading = regexp.MustCompile(`(?m)^#{1,6} +(.+?) *$`)

// TestAnchors checks that every link with a fragment points to an existing heading.
func TestAnchors(t *testing.T) {
	t.Parallel()
	for _, doc := range documents(t) {
		for _, m := range link.FindAllStringSubmatch(fence.ReplaceAllString(read(t, doc), ""), -1) {
			file, anchor, found := strings.Cut(m[1], "#")
			if !found || strings.Contains(file, "://") || file != "" && !strings.HasSuffix(file, ".md") {
				continue
			}
			to := doc
			if file != "" {
				to = path.Join(path.Dir(doc), file)
			}
			if !anchors(read(t, to))[anchor] {
				t.Errorf("%s links to %s, but %s has no such heading", doc, m[1], to)
			}
		}
	}
}

// anchors returns the anchors that GitHub generates for a page's headings.
func anchors(page string) map[string]bool {
	names := make(map[string]bool)
	for _, m := range heading.FindAllStringSubmatch(fence.ReplaceAllString(page, ""), -1) {
		text := regexp.MustCompile(`\]\([^)]*\)`).ReplaceAllString(m[1], "") // keep only the text of a link
		first := strings.Map(func(c rune) rune {
			switch {
			case c == ' ':
				return '-'
			case c == '-', c == '_', unicode.IsLetter(c), unicode.IsDigit(c):
				return unicode.ToLower(c)
			default:
				return -1
			}
		}, text)
		name := first
		for n := 1; names[name]; n++ {
			name = first + "-" + strconv.Itoa(n)
		}
		names[name] = true
	}
	return names
}

func TestAnchorsOfHeadings(t *testing.T) {
	t.Parallel()
	got := anchors("# One `two`, three?\n\n```sh\n# no heading\n```\n## [Four](a.md) & five\n## Six\n## Six\n")
	for _, want := range []string{"one-two-three", "four--five", "six", "six-1"} {
		if !got[want] {
			t.Errorf("no %q among %v", want, got)
		}
	}
	if len(got) != 4 {
		t.Errorf("%d anchors, want 4: %v", len(got), got)
	}
}
