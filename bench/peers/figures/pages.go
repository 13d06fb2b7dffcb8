package figures

import (
	"fmt"
	"maps"
	"math"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// These are the paths of the published files in the repository.
var (
	pagePaths = []string{"README.md", "docs/reference/benchmarks.md"}
	chartPath = "docs/speed.svg"
)

// block matches a measured block of a page with its markers, and captures its name.
var block = regexp.MustCompile(`(?ms)^<!-- figures: ([\w-]+) -->\n.*?^<!-- end -->$`)

// headlineSystems are the columns of the README's table, and the bars of the chart.
var headlineSystems = []string{Postgres, OneNode, Leader, Spread}

// A Headline selects loads by name, for the README's table and for the chart.
type Headline struct{ Table, Chart []string }

// Publish reads the pages in the directory from, replaces their measured blocks, and writes them and the chart to the directory to.
// It writes nothing unless all parts have the same setup, each block has figures, and each table has a block.
func Publish(from, to string, h Headline, parts []Part) error {
	var all []Comparison
	var versions []string
	setup := parts[0].Setup
	for _, p := range parts {
		if p.Setup != setup {
			return fmt.Errorf("the parts have different setups: %v and %v", setup, p.Setup)
		}
		all = append(all, p.Comparisons...)
		versions = append(versions, p.Versions...)
	}
	slices.Sort(versions)
	tabled, err := pick(all, h.Table)
	if err != nil {
		return err
	}
	charted, err := pick(all, h.Chart)
	if err != nil {
		return err
	}

	blocks := Tables(all)
	blocks["headline"] = headlineTable(tabled)
	blocks["losses"] = lossTable(all)
	blocks["setup"] = fmt.Sprintf("`make figures` measured commit %s on %s.\n", setup.Commit, setup.Machine)
	blocks["method"] = fmt.Sprintf("There are %d rounds, and a turn lasts %g s. The peers are %s.\n",
		setup.Rounds, setup.Turn.Seconds(), strings.Join(slices.Compact(versions), ", "))
	files, err := fillPages(from, blocks)
	if err != nil {
		return err
	}
	files[chartPath] = chart(charted)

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

func pick(all []Comparison, loads []string) (picked []Comparison, err error) {
	for _, name := range loads {
		i := slices.IndexFunc(all, func(c Comparison) bool { return c.Load.Name == name })
		if i < 0 {
			return nil, fmt.Errorf("the headline's load %q was not measured", name)
		}
		picked = append(picked, all[i])
	}
	return picked, nil
}

// fillPages returns the pages with new blocks, by their paths.
func fillPages(root string, blocks map[string]string) (map[string]string, error) {
	pages := make(map[string]string)
	unplaced := maps.Clone(blocks)
	for _, path := range pagePaths {
		content, err := os.ReadFile(filepath.Join(root, path))
		if err != nil {
			return nil, err
		}
		page := string(content)
		for _, match := range block.FindAllStringSubmatch(page, -1) {
			name := match[1]
			if blocks[name] == "" {
				return nil, fmt.Errorf("%s: nothing measures the block %q", path, name)
			}
			page = strings.Replace(page, match[0], "<!-- figures: "+name+" -->\n"+blocks[name]+"<!-- end -->", 1)
			delete(unplaced, name)
		}
		pages[path] = page
	}
	if len(unplaced) > 0 {
		return nil, fmt.Errorf("no page has the blocks %q", slices.Sorted(maps.Keys(unplaced)))
	}
	return pages, nil
}

// Tables returns the manual's tables in Markdown, by name.
func Tables(all []Comparison) map[string]string {
	tables := make(map[string]string)
	for _, c := range all {
		name := c.Load.Table
		if tables[name] == "" {
			tables[name] = row("load", "system", "per second", "CPU µs", "ratio of rates") + "|---|---|--:|--:|---|\n"
		}
		first := c.Series[0]
		tables[name] += row(c.Load.Name, first.System, round(first.rate()), round(first.cost()), "")
		for _, s := range c.Series[1:] {
			ratios := s.ratios(first)
			ratio := fmt.Sprintf("**%s** (%s to %s)", round(s.rate()/first.rate()), round(slices.Min(ratios)), round(slices.Max(ratios)))
			tables[name] += row("", s.System, round(s.rate()), round(s.cost()), ratio)
		}
	}
	return tables
}

func headlineTable(all []Comparison) string {
	var table strings.Builder
	table.WriteString("| load " + row(headlineSystems...) + "|---|" + strings.Repeat("--:|", len(headlineSystems)) + "\n")
	for _, c := range all {
		cells := []string{c.Load.Name}
		for _, system := range headlineSystems {
			cell := ""
			if s, ok := c.of(system); ok {
				cell = fmt.Sprintf("**%s** (%s µs)", round(s.rate()), round(s.cost()))
			}
			cells = append(cells, cell)
		}
		table.WriteString(row(cells...))
	}
	return table.String()
}

// lossTable lists each case in which a peer had a higher rate than a deployment of Quern.
func lossTable(all []Comparison) string {
	ours := func(s Series) bool { return strings.HasPrefix(s.System, "Quern") }
	var rows []string
	for _, c := range all {
		for _, peer := range c.Series {
			for _, s := range c.Series {
				if ours(s) && !ours(peer) && peer.rate() > s.rate() {
					rows = append(rows, row(c.Load.Name, peer.System, s.System, round(peer.rate()/s.rate())))
				}
			}
		}
	}
	if len(rows) == 0 {
		return "No peer was faster under these loads.\n"
	}
	return row("load", "faster", "slower", "ratio of rates") + "|---|---|---|--:|\n" + strings.Join(rows, "")
}

func row(cells ...string) string { return "| " + strings.Join(cells, " | ") + " |\n" }

// round formats a figure with at most three significant digits and two decimals, and separates its thousands.
func round(v float64) string {
	switch {
	case v < 9.995:
		return strconv.FormatFloat(v, 'f', 2, 64)
	case v < 99.95:
		return strconv.FormatFloat(v, 'f', 1, 64)
	}
	unit := math.Pow10(int(math.Log10(v)) - 2)
	text := strconv.FormatFloat(math.Round(v/unit)*unit, 'f', 0, 64)
	for i := len(text) - 3; i > 0; i -= 3 {
		text = text[:i] + "," + text[i:]
	}
	return text
}
