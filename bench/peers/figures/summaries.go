package figures

import (
	"fmt"
	"slices"
	"strings"
)

// ourPrefix begins the name of each deployment of Quern.
const ourPrefix = "Quern, "

// headlineSystems are the deployments that the README's table and the chart show.
var headlineSystems = []string{OneNode, Leader, Spread}

func (s score) ours() bool { return strings.HasPrefix(s.system, ourPrefix) }

func (s score) String() string { return fmt.Sprintf("**%s** (%s µs)", round(s.rate), round(s.cost)) }

func (o outcome) of(system string) (score, bool) {
	for _, s := range o.scores {
		if s.system == system {
			return s, true
		}
	}
	return score{}, false
}

func (o outcome) fastestPeer() (fastest score) {
	for _, s := range o.scores {
		if !s.ours() && s.rate > fastest.rate {
			fastest = s
		}
	}
	return fastest
}

// headlineTable returns the README's table, and a sentence that names the origins of its rows.
func headlineTable(all []outcome) string {
	var text strings.Builder
	text.WriteString("| load | the fastest peer " + row(headlineSystems...) + "|---|" + strings.Repeat("--:|", 1+len(headlineSystems)) + "\n")
	var origins []string
	for _, o := range all {
		peer := o.fastestPeer()
		cells := []string{o.load, peer.system + ": " + peer.String()}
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
	return text.String()
}

// lossTable lists each case in which a peer had a higher rate than a deployment of Quern.
func lossTable(all []outcome) string {
	var rows []string
	for _, o := range all {
		for _, peer := range o.scores {
			var slower []string
			for _, s := range o.scores {
				if s.ours() && !peer.ours() && peer.rate > s.rate {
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
