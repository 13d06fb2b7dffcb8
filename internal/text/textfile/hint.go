package textfile

import (
	"bytes"
	"fmt"
	"unicode"
)

// SpaceHint returns a suffix for a YAML syntax error. The suffix names the first line with white
// space that YAML does not accept: a tab in the indentation, or a character such as a no-break
// space. SpaceHint returns "" if there is no such line.
func SpaceHint(text []byte) string {
	n := 0
	for line := range bytes.Lines(text) {
		n++
		line, _, _ = bytes.Cut(line, []byte("#"))
		if bytes.HasPrefix(bytes.TrimLeft(line, " "), []byte("\t")) {
			return fmt.Sprintf(" (line %d is indented with a tab; use spaces)", n)
		}
		for _, r := range string(line) {
			if r > unicode.MaxASCII && unicode.IsSpace(r) {
				return fmt.Sprintf(" (line %d has %U; use a plain space)", n, r)
			}
		}
	}
	return ""
}
