package problem

import (
	"flag"
	"fmt"
	"os"
	"regexp"
	"strconv"
	"strings"
	"testing"
)

var write = flag.Bool("write", false, "write deploy/alerts.yaml, as make docs does")

// TestAlertsFile checks that the rules in deploy/alerts.yaml are those of the conditions.
func TestAlertsFile(t *testing.T) {
	t.Parallel()
	const path, start = "../../../deploy/alerts.yaml", "    rules:\n"
	got, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	var rules []string
	for _, c := range alerts {
		rules = append(rules, rule(c))
	}
	header, _, _ := strings.Cut(string(got), start)
	want := header + start + strings.Join(rules, "\n")
	switch {
	case string(got) == want:
	case !*write:
		t.Error("deploy/alerts.yaml differs from conditions.go; change the latter, and run make docs")
	default:
		if err := os.WriteFile(path, []byte(want), 0o644); err != nil {
			t.Error(err)
		}
	}
}

func TestAlertsUseTheirThresholds(t *testing.T) {
	t.Parallel()
	seen := make(map[string]bool)
	for _, c := range alerts {
		a := c.Alert
		if seen[a.Name] || a.Summary == "" || a.Description == "" {
			t.Errorf("%s is declared twice, or lacks a text", a.Name)
		}
		seen[a.Name] = true
		for name, value := range map[string]float64{"$limit": c.Limit, "$share": c.Share} {
			if strings.Contains(a.Expr, name) != (value != 0) {
				t.Errorf("%s: %s is %v, but the expression is %s", a.Name, name, value, a.Expr)
			}
		}
	}
}

// rule returns the alert of a condition in YAML.
func rule(c *Condition) string {
	a := c.Alert
	var b strings.Builder
	fmt.Fprintf(&b, "      - alert: %s\n", a.Name)
	if a.Note != "" {
		fmt.Fprintf(&b, "        # %s\n", a.Note)
	}
	b.WriteString(folded("        ", "expr", a.Expr))
	if a.For != "" {
		fmt.Fprintf(&b, "        for: %s\n", a.For)
	}
	severity := "ticket"
	if a.Page {
		severity = "page"
	}
	fmt.Fprintf(&b, "        labels: {severity: %s}\n", severity)
	fmt.Fprintf(&b, "        annotations:\n          summary: %q\n", a.Summary)
	b.WriteString(folded("          ", "description", a.Description))
	number := func(v float64) string { return strconv.FormatFloat(v, 'f', -1, 64) }
	thresholds := strings.NewReplacer("$limit", number(c.Limit), "$share", number(c.Share), "$percent", fmt.Sprintf("%.0f%%", 100*c.Share))
	return thresholds.Replace(b.String())
}

// fullLine matches as many words as fit on a line.
var fullLine = regexp.MustCompile(`(.{1,110}|\S+)( |$)`)

// folded returns a YAML field whose value is a folded block, which needs no quotes.
func folded(indent, name, text string) string {
	return indent + name + ": >-\n" + fullLine.ReplaceAllString(text, indent+"  ${1}\n")
}
