package figures

import (
	"fmt"
	"html"
	"strings"
)

// These are the measures of the chart, in pixels.
const (
	chartWidth = 860
	margin     = 16
	lineHeight = 19
	barHeight  = 14
	longestBar = 250
)

var barColors = map[string]string{Postgres: "#8c959f", OneNode: "#0b5cad", Leader: "#4b94db", Spread: "#9cc5ee"}

// chart draws the rates and the CPU times as bars in SVG. All bars of a panel have one scale, which starts at zero.
// The chart has its own background, so that it is legible on a dark page too.
func chart(all []outcome) string {
	panels := []struct {
		left        float64
		title, hint string
		figure      func(score) float64
	}{
		{220, "Operations per second", "more is better", func(s score) float64 { return s.rate }},
		{545, "Server CPU µs per operation", "less is better", func(s score) float64 { return s.cost }},
	}
	var body strings.Builder
	write := func(x float64, y int, weight, text string) {
		fmt.Fprintf(&body, `<text x="%.0f" y="%d" font-weight="%s">%s</text>`+"\n", x, y, weight, html.EscapeString(text))
	}

	type line struct {
		y     int
		score score
	}
	var lines []line
	const top = margin + barHeight
	y := top + lineHeight/2
	for _, c := range all {
		y += lineHeight * 3 / 2
		write(margin, y, "bold", c.load)
		for _, system := range append([]string{Postgres}, headlineSystems...) {
			if s, ok := c.of(system); ok {
				y += lineHeight
				write(margin, y, "normal", system)
				lines = append(lines, line{y, s})
			}
		}
	}

	for _, p := range panels {
		write(p.left, top, "bold", p.title)
		write(p.left, top+lineHeight, "normal", p.hint)
		largest := 1.0
		for _, l := range lines {
			largest = max(largest, p.figure(l.score))
		}
		for _, l := range lines {
			length := longestBar * p.figure(l.score) / largest
			fmt.Fprintf(&body, `<rect x="%.0f" y="%d" width="%.1f" height="%d" fill="%s"/>`+"\n",
				p.left, l.y-barHeight+2, length, barHeight, barColors[l.score.system])
			write(p.left+length+6, l.y, "normal", round(p.figure(l.score)))
		}
	}

	const frame = `<svg xmlns="http://www.w3.org/2000/svg" width="%[1]d" height="%[2]d" viewBox="0 0 %[1]d %[2]d" role="img" font-family="sans-serif" font-size="13" fill="#1f2328">
<title>The rates and CPU times of Quern and PostgreSQL</title>
<rect width="%[1]d" height="%[2]d" rx="6" fill="#fff"/>
%[3]s</svg>
`
	return fmt.Sprintf(frame, chartWidth, y+margin, body.String())
}
