package manual

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
)

// ratioRows are the systems that the README shows, by their names in the benchmarks.
var ratioRows = []string{"Quern, one node", "Quern, three replicated nodes", "Quern, three replicated nodes, all shards on the leader", "workerd", "Restate"}

// median matches the bold figure of a cell in the benchmarks.
var median = regexp.MustCompile(`\*\*([\d.]+)\*\*`)

// ratioTable returns the medians of the bank's benchmark, so that the README cannot disagree with it.
func ratioTable(s *source) (string, error) {
	page, err := os.ReadFile(filepath.Join(s.root, "docs/reference/benchmarks.md"))
	if err != nil {
		return "", err
	}
	_, bank, _ := strings.Cut(string(page), "<!-- measured: TestCompareBank -->\n")
	bank, _, _ = strings.Cut(bank, "<!-- end -->")
	header, _, _ := strings.Cut(bank, "\n")
	rows := [][]string{strings.Split(strings.Trim(header, "| "), " | ")}
	for _, name := range ratioRows {
		line := regexp.MustCompile(`(?m)^\| ` + name + `[ \d.-]*\|.*`).FindString(bank) // a version may follow the name
		row := []string{name}
		for _, m := range median.FindAllStringSubmatch(line, -1) {
			row = append(row, m[1]+"×")
		}
		if line == "" || len(row) != len(rows[0]) {
			return "", fmt.Errorf("the bank's benchmark has no complete row for %q", name)
		}
		rows = append(rows, row)
	}
	return table(rows...), nil
}
