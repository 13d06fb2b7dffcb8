package manual

import (
	"fmt"
	"regexp"
	"strings"
)

// This variable maps the name of each table to its generator.
var tables = map[string]func(*source) (string, error){
	"decisions":       decisionTable,
	"errors":          errorTable,
	"exit-codes":      exitTable("exitCodes"),
	"limits":          limitTable,
	"lock-exit-codes": exitTable("lockExitCodes"),
	"methods":         methodTable,
	"metrics":         metricTable,
	"promised":        promisedList,
	"settings":        settingTable,
}

// Generated matches a table including its markers, and captures the table's name and content.
var Generated = regexp.MustCompile(`(?ms)^<!-- generated: ([\w-]+) -->\n(.*?)^<!-- end -->$`)

// Writer generates the tables in a module's pages. A Writer is not safe for concurrent use.
type Writer struct{ source *source }

// New returns a Writer for the module in the directory root.
func New(root string) *Writer { return &Writer{newSource(root)} }

// Fill returns the given page with all of its tables regenerated.
func (w *Writer) Fill(page string) (string, error) {
	var failed error
	filled := Generated.ReplaceAllStringFunc(page, func(old string) string {
		name := Generated.FindStringSubmatch(old)[1]
		fill, known := tables[name]
		if !known {
			failed = fmt.Errorf("manual: there is no table %q", name)
			return old
		}
		text, err := fill(w.source)
		if err != nil {
			failed = fmt.Errorf("manual: table %q: %w", name, err)
			return old
		}
		return fmt.Sprintf("<!-- generated: %s -->\n%s<!-- end -->", name, text)
	})
	return filled, failed
}

// table formats a Markdown table. The first row is the header.
func table(rows ...[]string) string {
	var b strings.Builder
	for i, row := range rows {
		for _, cell := range row {
			b.WriteString(strings.TrimSuffix("| "+strings.ReplaceAll(cell, "|", `\|`), " ") + " ")
		}
		b.WriteString("|\n")
		if i == 0 {
			b.WriteString(strings.Repeat("|---", len(row)) + "|\n")
		}
	}
	return b.String()
}

// code formats text as inline code. Empty text stays empty.
func code(text string) string {
	if text == "" {
		return ""
	}
	return "`" + text + "`"
}
