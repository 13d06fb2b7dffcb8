package command

import (
	"fmt"
	"regexp"
	"strings"
	"unicode/utf8"
)

var (
	htmlComment = regexp.MustCompile(`(?m)^<!--.*-->\n`)
	// linked matches links and images, and captures their text.
	linked = regexp.MustCompile(`!?\[([^\]]*)\]\([^)]*\)`)
	item   = regexp.MustCompile(`^(?:- |\d+\. )`)
)

// readable formats a Markdown page for a terminal. It wraps paragraphs and table cells to the
// given width, indents code, and replaces links with their text.
func readable(page string, width int) string {
	var out strings.Builder
	var paragraph []string
	var rows [][]string
	inCode := false
	flush := func() {
		if len(paragraph) > 0 {
			text, indent := strings.Join(paragraph, " "), item.FindString(paragraph[0])
			indent = strings.Repeat(" ", len(indent))
			out.WriteString(strings.Join(wrap(text, width-len(indent)), "\n"+indent) + "\n")
		}
		writeTable(&out, rows, width)
		paragraph, rows = nil, nil
	}
	for line := range strings.Lines(htmlComment.ReplaceAllString(page, "")) {
		line = strings.TrimSuffix(line, "\n")
		fence := strings.HasPrefix(line, "```")
		switch {
		case fence:
			flush()
			inCode = !inCode
		case inCode:
			out.WriteString(strings.TrimRight("    "+line, " ") + "\n")
		case strings.HasPrefix(line, "|"):
			rows = append(rows, cellsOf(line))
		case line == "", strings.HasPrefix(line, "#"):
			flush()
			out.WriteString(plain(line) + "\n")
		default:
			if item.MatchString(line) {
				flush()
			}
			paragraph = append(paragraph, plain(strings.TrimSpace(line)))
		}
	}
	flush()
	return out.String()
}

// plain removes links and emphasis from text.
func plain(text string) string {
	return strings.ReplaceAll(linked.ReplaceAllString(text, "$1"), "**", "")
}

// cellsOf splits a table row into cells. An escaped \| does not separate cells.
func cellsOf(row string) []string {
	const text = "\x00"
	cells := strings.Split(strings.Trim(strings.ReplaceAll(row, `\|`, text), "|"), "|")
	for i, c := range cells {
		cells[i] = plain(strings.TrimSpace(strings.ReplaceAll(c, text, "|")))
	}
	return cells
}

// writeTable writes a table. The second row of the input is the separator line below the header.
// writeTable narrows the widest columns until the table fits in the given width, or until every
// column is as narrow as its longest word.
func writeTable(out *strings.Builder, rows [][]string, width int) {
	if len(rows) < 2 {
		return
	}
	const gap = 2
	widths, least := make([]int, len(rows[0])), make([]int, len(rows[0]))
	total := -gap
	for i := range widths {
		rows[1][i] = ""
		for _, row := range rows {
			widths[i] = max(widths[i], utf8.RuneCountInString(row[i]))
			for word := range strings.FieldsSeq(row[i]) {
				least[i] = max(least[i], utf8.RuneCountInString(word))
			}
		}
		total += widths[i] + gap
	}
	for ; total > width; total-- {
		widest := -1
		for i, w := range widths {
			if w > least[i] && (widest < 0 || w > widths[widest]) {
				widest = i
			}
		}
		if widest < 0 {
			break
		}
		widths[widest]--
	}
	for i, w := range widths {
		rows[1][i] = strings.Repeat("-", w)
	}
	for _, row := range rows {
		columns := make([][]string, len(row))
		lines := 1
		for i, cell := range row {
			columns[i] = wrap(cell, widths[i])
			lines = max(lines, len(columns[i]))
		}
		for n := range lines {
			var line strings.Builder
			for i, column := range columns {
				text := ""
				if n < len(column) {
					text = column[n]
				}
				fmt.Fprintf(&line, "%-*s", widths[i]+gap, text)
			}
			out.WriteString(strings.TrimRight(line.String(), " ") + "\n")
		}
	}
}

// wrap breaks text into lines that are no longer than the given width. A longer word gets a line
// of its own.
func wrap(text string, width int) []string {
	var lines []string
	remaining := 0
	for word := range strings.FieldsSeq(text) {
		n := utf8.RuneCountInString(word)
		if len(lines) == 0 || n >= remaining {
			lines = append(lines, word)
			remaining = width - n
			continue
		}
		lines[len(lines)-1] += " " + word
		remaining -= 1 + n
	}
	return lines
}
