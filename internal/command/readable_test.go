package command

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"unicode/utf8"
)

func TestReadable(t *testing.T) {
	t.Parallel()
	const page = "# Title\n\nA [link](x.md) and **two** lines\nof text that is wrapped.\n- an item\n- another\n" +
		"\n<!-- generated: x -->\n| one | two |\n|---|---|\n| `a\\|b` | some words that do not fit |\n<!-- end -->\n\n```sh\nmake  it\n\ndone\n```\n"
	const want = "# Title\n\nA link and two lines of text\nthat is wrapped.\n- an item\n- another\n\n" +
		"one    two\n-----  ----------------------\n`a|b`  some words that do not\n       fit\n\n    make  it\n\n    done\n"
	if got := readable(page, 29); got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
}

// Every page of the manual is a help topic. Apart from code listings, all lines of a page must fit
// the output width.
func TestHelpTopics(t *testing.T) {
	pages, err := filepath.Glob("../../docs/[gr]*e/*.md") // the guide and the reference
	if err != nil || len(pages) == 0 {
		t.Fatal(err)
	}
	list := newFake().try(t, "help").stdout
	for _, path := range append(pages, "../../docs/architecture.md", "../../docs/internals/verification.md") {
		name := strings.TrimSuffix(filepath.Base(path), ".md")
		page, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		title, _, _ := strings.Cut(string(page), "\n")
		got := newFake().try(t, "help", name)
		if got.code != 0 || !strings.Contains(got.stdout, title+"\n") || !strings.Contains(list, "    "+name+" ") {
			t.Errorf("help %s: %v\n%s", name, got, list)
		}
		for line := range strings.Lines(got.stdout) {
			if utf8.RuneCountInString(line) > 150 && !strings.HasPrefix(line, "    ") {
				t.Errorf("help %s has a long line: %s", name, line)
			}
		}
	}
}

// A term must lead to a page, and must hide neither a page nor a command.
func TestHelpAcceptsTerms(t *testing.T) {
	list := newFake().try(t, "help").stdout
	for term, path := range terms {
		page, err := os.ReadFile("../../docs/" + path)
		if err != nil {
			t.Fatal(err)
		}
		title, _, _ := strings.Cut(string(page), "\n")
		if got := newFake().try(t, "help", term); !strings.HasPrefix(got.stdout, title+"\n") {
			t.Errorf("help %s: %v", term, got)
		}
		if strings.Contains(list, "  "+term+" ") {
			t.Errorf("%s is also a page or a command:\n%s", term, list)
		}
	}
}
