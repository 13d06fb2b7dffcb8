package figures

import (
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
)

// Tables returns the manual's tables in Markdown, by name.
func Tables(all []Comparison) map[string]string {
	byTable := make(map[string][]Comparison)
	for _, c := range all {
		byTable[c.Load.Table] = append(byTable[c.Load.Table], c)
	}
	tables := make(map[string]string)
	for name, comparisons := range byTable {
		tables[name] = table(comparisons)
	}
	return tables
}

// table has a column for the busiest node if any system has that figure. [readTable] reads the first four columns.
func table(all []Comparison) string {
	byNode := slices.ContainsFunc(all, func(c Comparison) bool {
		return slices.ContainsFunc(c.Series, func(s Series) bool { return s.busiest() > 0 })
	})
	var text strings.Builder
	if byNode {
		text.WriteString(row("load", "system", "per second", "CPU µs", "on the busiest node", "ratio of rates") + "|---|---|--:|--:|--:|---|\n")
	} else {
		text.WriteString(row("load", "system", "per second", "CPU µs", "ratio of rates") + "|---|---|--:|--:|---|\n")
	}
	for _, c := range all {
		first := c.Series[0]
		for i, s := range c.Series {
			load, ratio := c.Load.Name, ""
			if i > 0 {
				ratios := s.ratios(first)
				load = ""
				ratio = fmt.Sprintf("**%s** (%s to %s)", round(s.rate()/first.rate()), round(slices.Min(ratios)), round(slices.Max(ratios)))
			}
			cells := []string{load, s.System, round(s.rate()), round(s.cost())}
			if byNode {
				cells = append(cells, round(s.busiest()))
			}
			text.WriteString(row(append(cells, ratio)...))
		}
	}
	return text.String()
}

// An outcome is a comparison as it is published.
type outcome struct {
	load   string
	scores []score
	origin string // the commit and the machine
}

// A score is one system's rate, and its CPU time for an operation in microseconds.
type score struct {
	system     string
	rate, cost float64
}

// readTable returns the outcomes in a text that has at most one table.
func readTable(text, origin string) (all []outcome, err error) {
	_, body, _ := strings.Cut(text, "---|\n")
	for line := range strings.Lines(body) {
		cells := strings.Split(strings.TrimPrefix(line, "| "), " | ")
		if len(cells) < 5 {
			break
		}
		if cells[0] != "" || len(all) == 0 {
			all = append(all, outcome{load: cells[0], origin: origin})
		}
		s := score{system: cells[1]}
		if _, err := fmt.Sscan(strings.ReplaceAll(cells[2]+" "+cells[3], ",", ""), &s.rate, &s.cost); err != nil {
			return nil, fmt.Errorf("read the row %q: %w", line, err)
		}
		last := &all[len(all)-1]
		last.scores = append(last.scores, s)
	}
	return all, nil
}

func row(cells ...string) string { return "| " + strings.Join(cells, " | ") + " |\n" }

// round formats a figure with at most three significant digits and two decimals, and separates its thousands.
// A figure below 0.01 keeps its first significant digit.
func round(v float64) string {
	switch {
	case v > 0 && v < 0.0095:
		return strconv.FormatFloat(v, 'f', int(math.Ceil(-math.Log10(v/0.95))), 64)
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
