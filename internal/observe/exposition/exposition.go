// Package exposition describes Quern's metrics, and adds their types and descriptions to a page in the Prometheus text
// format. Several collectors drop a metric that has no type.
//
// The metrics library writes types only through a switch for the whole process, writes no descriptions, and does not
// know the samples that Quern formats itself.
package exposition

import (
	"fmt"
	"regexp"
	"strings"
	"sync"
)

// family holds the samples of one metric.
type family struct {
	name    string
	samples []string
}

// Page returns the given samples, grouped by metric and preceded by the lines HELP and TYPE.
//
// The types follow from Prometheus's conventions. Buckets with the label le make a histogram, and the label quantile makes a
// summary. Any other name is a counter if it ends in _total, and a gauge otherwise. A type that the text declares takes
// precedence.
func Page(text string) []byte {
	types := declaredTypes(text)
	var families []*family
	byName := make(map[string]*family)
	for line := range strings.Lines(text) {
		name := familyOf(sampleName(line), types)
		if name == "" {
			continue
		}
		if byName[name] == nil {
			byName[name] = &family{name: name}
			families = append(families, byName[name])
		}
		byName[name].samples = append(byName[name].samples, line)
	}
	page := make([]byte, 0, 2*len(text))
	for _, f := range families {
		page = fmt.Appendf(page, "# HELP %s %s\n# TYPE %[1]s %[3]s\n", f.name, helpOf(f.name), typeOf(f.name, types))
		for _, line := range f.samples {
			page = append(page, line...)
		}
	}
	return page
}

// sampleName returns the name in a line, or "" if the line is not a sample.
func sampleName(line string) string {
	end := strings.IndexAny(line, "{ ")
	if end < 0 || line[0] == '#' {
		return ""
	}
	return line[:end]
}

// declaredTypes returns the types that the comments or the labels of a text declare, by the name of the metric.
func declaredTypes(text string) map[string]string {
	types := make(map[string]string)
	for line := range strings.Lines(text) {
		name := sampleName(line)
		switch {
		case strings.HasPrefix(line, "# TYPE "):
			name, declared, _ := strings.Cut(strings.TrimSpace(line[len("# TYPE "):]), " ")
			types[name] = declared
		case strings.HasSuffix(name, "_bucket") && hasLabel(line, "le"):
			types[strings.TrimSuffix(name, "_bucket")] = "histogram"
		case hasLabel(line, "quantile"):
			types[name] = "summary"
		}
	}
	return types
}

func hasLabel(line, label string) bool {
	return strings.Contains(line, "{"+label+`="`) || strings.Contains(line, ","+label+`="`)
}

// familyOf returns the name of the metric to which a sample belongs.
func familyOf(sample string, types map[string]string) string {
	for _, suffix := range []string{"_bucket", "_sum", "_count"} {
		if name, ok := strings.CutSuffix(sample, suffix); ok && (types[name] == "histogram" || types[name] == "summary") {
			return name
		}
	}
	return sample
}

func typeOf(name string, declared map[string]string) string {
	switch {
	case declared[name] != "":
		return declared[name]
	case strings.HasSuffix(name, "_total"):
		return "counter"
	default:
		return "gauge"
	}
}

func helpOf(name string) string {
	switch help, own := helps()[name]; {
	case own:
		return help
	case strings.HasPrefix(name, "go_"):
		return "a statistic of the Go runtime"
	case strings.HasPrefix(name, "process_"):
		return "a statistic of the process, from the operating system"
	default:
		return "a metric of the program"
	}
}

// helps returns the meanings of Metrics as plain text, by name.
var helps = sync.OnceValue(func() map[string]string {
	link := regexp.MustCompile(`\[(.*?)\]\(.*?\)`)
	all := make(map[string]string, len(Metrics))
	for _, m := range Metrics {
		all[m.Name] = strings.ReplaceAll(link.ReplaceAllString(m.Meaning, "$1"), "`", "")
	}
	return all
})
