package figures

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// These are the paths of the published files in the repository.
const (
	readmePath = "README.md"
	manualPath = "docs/reference/benchmarks.md"
	chartPath  = "docs/speed.svg"
)

// These blocks are derived from the others.
const (
	headlineBlock = "headline"
	lossesBlock   = "losses"
)

// originPrefix begins the line below a table, which names the commit and the machine.
const originPrefix = "`make figures` measured "

var (
	// block matches a block of a page with its markers, and captures its name and its content.
	block = regexp.MustCompile(`(?ms)^<!-- figures: ([\w-]+) -->\n(.*?)^<!-- end -->$`)
	// origin captures the commit and the machine of a block. A block without them has not been measured yet.
	origin = regexp.MustCompile(`(?m)^` + originPrefix + `(.*?)\.(?: Peers: .*)?$`)
)

// A Headline selects loads by name, for the README's table and for the chart.
type Headline struct{ Table, Chart []string }

// Publish reads the pages in the directory from, replaces the tables that the parts have measured, and writes the pages
// and the chart to the directory to. The other tables stay as they are. It writes nothing if a table has no block.
func Publish(from, to string, h Headline, parts []Part) error {
	readme, err := os.ReadFile(filepath.Join(from, readmePath))
	if err != nil {
		return err
	}
	content, err := os.ReadFile(filepath.Join(from, manualPath))
	if err != nil {
		return err
	}
	manual, err := fillTables(string(content), parts)
	if err != nil {
		return err
	}
	all, complete, err := readOutcomes(manual)
	if err != nil {
		return err
	}
	for _, load := range slices.Concat(h.Table, h.Chart) {
		if complete && len(pick(all, load)) == 0 {
			return fmt.Errorf("no table has the headline's load %q", load)
		}
	}

	files := map[string]string{chartPath: chart(pick(all, h.Chart...))}
	files[manualPath], err = fill(manual, lossesBlock, lossTable(all))
	if err != nil {
		return err
	}
	files[readmePath], err = fill(string(readme), headlineBlock, headlineTable(pick(all, h.Table...)))
	if err != nil {
		return err
	}
	for name, content := range files {
		path := filepath.Join(to, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			return err
		}
		if err := os.WriteFile(path, []byte(content), 0o644); err != nil {
			return err
		}
	}
	return nil
}

// fillTables writes the tables of the parts into the manual, each with its origin.
func fillTables(manual string, parts []Part) (_ string, err error) {
	filled := make(map[string]bool)
	for _, p := range parts {
		peers := slices.Compact(slices.Sorted(slices.Values(p.Versions)))
		caption := fmt.Sprintf("\n%scommit %s on %s. Peers: %s.\n", originPrefix, p.Setup.Commit, p.Setup.Machine, strings.Join(peers, ", "))
		for name, table := range Tables(p.Comparisons) {
			if filled[name] {
				return "", fmt.Errorf("two parts measure the table %q", name)
			}
			filled[name] = true
			manual, err = fill(manual, name, table+caption)
			if err != nil {
				return "", err
			}
		}
	}
	return manual, nil
}

// fill returns a page with a new content in one block.
func fill(page, name, content string) (string, error) {
	for _, match := range block.FindAllStringSubmatch(page, -1) {
		if match[1] == name {
			return strings.Replace(page, match[0], "<!-- figures: "+name+" -->\n"+content+"<!-- end -->", 1), nil
		}
	}
	return "", fmt.Errorf("the page lacks the block %q", name)
}

// readOutcomes returns the outcomes of all tables in the manual, and reports whether every table has been measured.
func readOutcomes(manual string) (all []outcome, complete bool, _ error) {
	complete = true
	for _, match := range block.FindAllStringSubmatch(manual, -1) {
		name, content := match[1], match[2]
		if name == lossesBlock {
			continue
		}
		measured := origin.FindStringSubmatch(content)
		if measured == nil {
			complete = false
			continue
		}
		outcomes, err := readTable(content, measured[1])
		if err != nil {
			return nil, false, err
		}
		all = append(all, outcomes...)
	}
	return all, complete, nil
}

// pick returns the outcomes of those loads that have been measured.
func pick(all []outcome, loads ...string) (picked []outcome) {
	for _, load := range loads {
		if i := slices.IndexFunc(all, func(o outcome) bool { return o.load == load }); i >= 0 {
			picked = append(picked, all[i])
		}
	}
	return picked
}
