package figures

import (
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
)

const (
	// A row gets the mark if its ratio differs between the runs by more than widestGap percent.
	widestGap = 20
	mark      = "†"
)

// Table returns the part's table in Markdown, and the lines that say how it was measured. It has a column for the
// busiest node if the first system has that figure. [readTable] reads the first four columns and the last.
func (p Part) Table() string {
	columns := []string{"per second", "CPU µs"}
	byNode := p.Runs[0][0].Series[0].total().Busiest > 0
	if byNode {
		columns = append(columns, "on the busiest node")
	}
	columns = append(columns, "ratio of rates", "runs differ by")
	var text strings.Builder
	text.WriteString("| load | system " + row(columns...) + "|---|---|" + strings.Repeat("--:|", len(columns)) + "\n")
	var rounds []int
	for n := range p.Runs[0] {
		c := p.pooled(n)
		rounds = append(rounds, len(c.Series[0].Turns))
		for i, s := range c.Series {
			load, ratio, gap := c.Load.Name, "", ""
			if i > 0 {
				load = ""
				ratio = "**" + round(c.ratio(i)) + "**"
				gap = fmt.Sprintf("%.0f%%%s", p.gap(n, i), markOf(p.gap(n, i)))
			}
			sum := s.total()
			cells := []string{load, s.System, round(sum.rate()), round(sum.each(sum.CPU))}
			if byNode {
				cells = append(cells, round(sum.each(sum.Busiest)))
			}
			text.WriteString(row(append(cells, ratio, gap)...))
		}
	}

	fmt.Fprintf(&text, "\n%scommit %s on %s.", originPrefix, p.Setup.Commit, p.Setup.Machine)
	if len(p.Versions) > 0 {
		fmt.Fprintf(&text, " Peers: %s.", strings.Join(slices.Compact(slices.Sorted(slices.Values(p.Versions))), ", "))
	}
	span := slices.Compact([]string{strconv.Itoa(slices.Min(rounds)), strconv.Itoa(slices.Max(rounds))})
	fmt.Fprintf(&text, "\nEach load had %s rounds, in %d runs together.\n", strings.Join(span, " to "), len(p.Runs))
	return text.String()
}

func markOf(gap float64) string {
	if gap > widestGap {
		return " " + mark
	}
	return ""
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
	// gap is the percent by which the ratio differs between the runs, or zero for the first system.
	gap float64
}

// readTable returns the outcomes in a text that has at most one table.
func readTable(text, origin string) (all []outcome, _ error) {
	_, body, _ := strings.Cut(text, "|\n|-")
	_, body, _ = strings.Cut(body, "\n")
	for line := range strings.Lines(body) {
		cells := strings.Split(strings.TrimPrefix(line, "| "), " | ")
		if len(cells) < 5 {
			break
		}
		if cells[0] != "" || len(all) == 0 {
			all = append(all, outcome{load: cells[0], origin: origin})
		}
		s := score{system: cells[1]}
		last := &all[len(all)-1]
		_, err := fmt.Sscan(strings.ReplaceAll(cells[2]+" "+cells[3], ",", ""), &s.rate, &s.cost)
		if err == nil && len(last.scores) > 0 {
			_, err = fmt.Sscanf(cells[len(cells)-1], "%f%%", &s.gap)
		}
		if err != nil {
			return nil, fmt.Errorf("read the row %q: %w", line, err)
		}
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
