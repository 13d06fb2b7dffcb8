package figures

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

// ourPrefix begins the name of each deployment of Quern.
const ourPrefix = "Quern, "

// headlineSystems are the deployments that the README's table and the chart show.
var headlineSystems = []string{OneNode, Leader, Spread}

func (s score) ours() bool { return strings.HasPrefix(s.system, ourPrefix) }

func (s score) peer() bool { return !s.ours() && s.system != Empty }

func (s score) String() string {
	return fmt.Sprintf("**%s** (%s µs)%s", round(s.rate), round(s.cost), markOf(s.gap))
}

func (o outcome) of(system string) (score, bool) {
	for _, s := range o.scores {
		if s.system == system {
			return s, true
		}
	}
	return score{}, false
}

// fastestPeers names the fastest peer and, if that stores nothing, also the fastest durable one.
func (o outcome) fastestPeers() string {
	var named []string
	for _, s := range slices.SortedFunc(slices.Values(o.scores), func(a, b score) int { return cmp.Compare(b.rate, a.rate) }) {
		durable := !strings.HasSuffix(s.system, NotDurable)
		if !s.peer() || (len(named) > 0 && !durable) {
			continue
		}
		named = append(named, s.system+": "+s.String())
		if durable {
			break
		}
	}
	return strings.Join(named, "; ")
}

// headlineTable returns the README's table, and a sentence that names the origins of its rows.
func headlineTable(all []outcome) string {
	var text strings.Builder
	text.WriteString("| load | the fastest peer " + row(headlineSystems...) + "|---|" + strings.Repeat("--:|", 1+len(headlineSystems)) + "\n")
	var origins []string
	for _, o := range all {
		cells := []string{o.load, o.fastestPeers()}
		for _, system := range headlineSystems {
			cell := ""
			if s, ok := o.of(system); ok {
				cell = s.String()
			}
			cells = append(cells, cell)
		}
		text.WriteString(row(cells...))
		if !slices.Contains(origins, o.origin) {
			origins = append(origins, o.origin)
		}
	}
	text.WriteString("\n" + originPrefix + strings.Join(origins, ", and for other rows ") + ".\n")
	if strings.Contains(text.String(), mark) {
		fmt.Fprintf(&text, "%s marks a figure whose ratio differed by more than %d%% between the runs.\n", mark, widestGap)
	}
	return text.String()
}

// agreement says how well the runs agree in all tables.
func agreement(all []outcome) string {
	var gaps []float64
	var marked int
	for _, o := range all {
		for _, s := range o.scores[1:] {
			gaps = append(gaps, s.gap)
			if s.gap > widestGap {
				marked++
			}
		}
	}
	const format = "The runs agree within %d%% on %d of the %d ratios on this page. Their median difference is %.0f%%, and the largest is %.0f%%.\n"
	return fmt.Sprintf(format, widestGap, len(gaps)-marked, len(gaps), median(gaps), slices.Max(gaps))
}

// lossTable lists each case in which a peer had a higher rate than a deployment of Quern.
func lossTable(all []outcome) string {
	var rows []string
	for _, o := range all {
		for _, peer := range o.scores {
			var slower []string
			for _, s := range o.scores {
				if s.ours() && peer.peer() && peer.rate > s.rate {
					slower = append(slower, fmt.Sprintf("%s (%s)", strings.TrimPrefix(s.system, ourPrefix), round(peer.rate/s.rate)))
				}
			}
			if len(slower) > 0 {
				rows = append(rows, row(o.load, peer.system, strings.Join(slower, "; ")))
			}
		}
	}
	if len(rows) == 0 {
		return "No peer was faster under these loads.\n"
	}
	return row("load", "faster peer", "slower deployments of Quern, with the ratio of rates") + "|---|---|---|\n" + strings.Join(rows, "")
}
