package figures

import (
	"cmp"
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
	headlineBlock  = "headline"
	lossesBlock    = "losses"
	agreementBlock = "agreement"
)

// originPrefix begins the line below a table, which names the commit and the machine.
const originPrefix = "`make figures` measured "

var (
	// block matches a block of a page with its markers, and captures its name and its content.
	block = regexp.MustCompile(`(?ms)^<!-- figures: ([\w-]+) -->\n(.*?)^<!-- end -->$`)
	// origin captures the commit and the machine of a block. A block without them has no measurements.
	origin = regexp.MustCompile(`(?m)^` + originPrefix + `(.*?)\.(?: Peers: .*)?$`)
)

// A Headline selects loads by name, for the README's table and for the chart.
type Headline struct{ Table, Chart []string }

// Publish reads the pages in the directory from, replaces the tables that the parts have measured, and writes the pages
// and the chart to the directory to. The other tables stay as they are. It writes nothing if a table has no block,
// or if no table has a load of the headline.
func Publish(from, to string, h Headline, parts []Part) error {
	readme, err := os.ReadFile(filepath.Join(from, readmePath))
	if err != nil {
		return err
	}
	content, err := os.ReadFile(filepath.Join(from, manualPath))
	if err != nil {
		return err
	}
	manual := string(content)
	for _, p := range parts {
		manual, err = fill(manual, p.Name, p.Table())
		if err != nil {
			return err
		}
	}
	all, err := readOutcomes(manual)
	if err != nil {
		return err
	}
	listed, errListed := pick(all, h.Table)
	drawn, errDrawn := pick(all, h.Chart)
	if err := cmp.Or(errListed, errDrawn); err != nil {
		return err
	}
	for name, derived := range map[string]string{lossesBlock: lossTable(all), agreementBlock: agreement(all)} {
		manual, err = fill(manual, name, derived)
		if err != nil {
			return err
		}
	}

	files := map[string]string{manualPath: manual, chartPath: chart(drawn)}
	files[readmePath], err = fill(string(readme), headlineBlock, headlineTable(listed))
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

// fill returns a page with a new content in one block.
func fill(page, name, content string) (string, error) {
	for _, match := range block.FindAllStringSubmatch(page, -1) {
		if match[1] == name {
			return strings.Replace(page, match[0], "<!-- figures: "+name+" -->\n"+content+"<!-- end -->", 1), nil
		}
	}
	return "", fmt.Errorf("the page lacks the block %q", name)
}

// readOutcomes returns the outcomes of all tables in the manual.
func readOutcomes(manual string) (all []outcome, _ error) {
	for _, match := range block.FindAllStringSubmatch(manual, -1) {
		measured := origin.FindStringSubmatch(match[2])
		if measured == nil {
			continue
		}
		outcomes, err := readTable(match[2], measured[1])
		if err != nil {
			return nil, err
		}
		all = append(all, outcomes...)
	}
	return all, nil
}

// pick returns the outcomes of the loads.
func pick(all []outcome, loads []string) (picked []outcome, _ error) {
	for _, load := range loads {
		i := slices.IndexFunc(all, func(o outcome) bool { return o.load == load })
		if i < 0 {
			return nil, fmt.Errorf("no table has the load %q", load)
		}
		picked = append(picked, all[i])
	}
	return picked, nil
}
