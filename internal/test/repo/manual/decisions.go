package manual

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
)

// This pattern matches the number and title of a decision record.
var title = regexp.MustCompile(`\A# (\d{4}): (.+)\n`)

// decisionTable returns a table of the records in docs/adr. The table's links are relative to the
// directory docs.
func decisionTable(s *source) (string, error) {
	files, err := filepath.Glob(filepath.Join(s.root, "docs/adr/*.md"))
	if err != nil {
		return "", err
	}
	rows := [][]string{{"", "decision"}}
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			return "", err
		}
		m := title.FindSubmatch(text)
		if m == nil {
			return "", fmt.Errorf("%s does not begin with a number and a title", file)
		}
		rows = append(rows, []string{fmt.Sprintf("[%s](adr/%s)", m[1], filepath.Base(file)), string(m[2])})
	}
	return table(rows...), nil
}
