package compat

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
)

// A breakage is something that the last release documents, and that does not work with the current code.
type breakage struct {
	// name identifies it in breaks.txt, and begins with its class.
	name string
	// evidence is the output of the check that has found it.
	evidence string
}

// listedBreaks returns the names in the text of breaks.txt. It fails unless each is below the title of an upgrade step in
// the changelog's section "Unreleased".
func listedBreaks(list, changelog string) (names []string, _ error) {
	steps := section(section(changelog, "## ", "Unreleased"), "### ", "Upgrade steps")
	var errs []error
	var title string
	for line := range strings.Lines(list) {
		text := strings.TrimSpace(line)
		switch {
		case text == "" || strings.HasPrefix(text, "#"):
		case strings.HasPrefix(line, text):
			title = text
			if !strings.Contains(steps, "\n- **"+title+"**") {
				errs = append(errs, fmt.Errorf(`CHANGELOG.md lacks an upgrade step: under "Unreleased" and "Upgrade steps", add an item that begins with **%s**`, title))
			}
		case title == "":
			errs = append(errs, fmt.Errorf("breaks.txt lists %q without the title of an upgrade step above it", text))
		default:
			names = append(names, text)
		}
	}
	return names, errors.Join(errs...)
}

// section returns the Markdown text between a heading and the next one of the same level.
func section(text, level, title string) string {
	_, text, _ = strings.Cut(text, "\n"+level+title+"\n")
	text, _, _ = strings.Cut(text, "\n"+level)
	return "\n" + text
}

// compareBreaks returns an error unless exactly the listed breaks were found.
func compareBreaks(found []breakage, listed []string) error {
	var errs []error
	seen := make(map[string]bool)
	for _, b := range found {
		if !seen[b.name] && !slices.Contains(listed, b.name) {
			errs = append(errs, fmt.Errorf("this breaks the last release, so undo it, or list it in breaks.txt:\n\t%s\n%s", b.name, b.evidence))
		}
		seen[b.name] = true
	}
	for _, name := range listed {
		if !seen[name] {
			errs = append(errs, fmt.Errorf("this still works, so remove it from breaks.txt:\n\t%s", name))
		}
	}
	return errors.Join(errs...)
}

func TestListOfBreaks(t *testing.T) {
	const changelog = `# Changelog

## Unreleased

### Upgrade steps

- **Rename Old.** Call New instead.

### Fixed

- **A fix.**

## 1.0.0

### Upgrade steps

- **An earlier step.**
`
	found := []breakage{{"name p.Old", "undefined: p.Old"}}
	for _, c := range []struct{ name, list, want string }{
		{"listed with its step", "# A comment.\n\nRename Old.\n\tname p.Old\n", ""},
		{"not listed", "", "list it in breaks.txt:\n\tname p.Old\nundefined: p.Old"},
		{"no title", "\tname p.Old\n", "without the title"},
		{"no step", "Rename Other.\n\tname p.Old\n", "begins with **Rename Other.**"},
		{"only the start of a title", "Rename\n\tname p.Old\n", "lacks an upgrade step"},
		{"a fix instead of a step", "A fix.\n\tname p.Old\n", "lacks an upgrade step"},
		{"the step of an earlier release", "An earlier step.\n\tname p.Old\n", "lacks an upgrade step"},
		{"not a break", "Rename Old.\n\tname p.Old\n\tname p.Kept\n", "remove it from breaks.txt:\n\tname p.Kept"},
	} {
		listed, err := listedBreaks(c.list, changelog)
		err = errors.Join(err, compareBreaks(found, listed))
		if (err == nil) != (c.want == "") || (err != nil && !strings.Contains(err.Error(), c.want)) {
			t.Errorf("%s: got %v, want %q", c.name, err, c.want)
		}
	}
}
