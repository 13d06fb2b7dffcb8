// Package shell writes text so that a shell reads it back unchanged.
package shell

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"
)

// QuoteStart begins the result of [Quote].
const QuoteStart = "$'"

var plainWord = regexp.MustCompile(`^[\w./:@%+,-]+$`)

// Arguments returns words as the last arguments of a command that an operator may copy. Keys come from any user,
// so no word must be expanded, split or taken for a flag.
func Arguments(words ...string) string {
	var written []string
	if slices.ContainsFunc(words, func(word string) bool { return strings.HasPrefix(word, "-") }) {
		written = append(written, "--")
	}
	for _, word := range words {
		switch quoted := Quote(word); {
		case plainWord.MatchString(word):
			written = append(written, word)
		case strings.Contains(quoted, `\`):
			written = append(written, quoted)
		default:
			written = append(written, "'"+word+"'")
		}
	}
	return strings.Join(written, " ")
}

// escaped is a list of the characters that have a one-letter escape, and escapeLetters lists those
// letters.
const escaped, escapeLetters = "\n\r\t\\'", `nrt\'`

// Quote returns text in the $'…' syntax of bash, zsh and POSIX.1-2024.
func Quote(text string) string {
	b := []byte(QuoteStart)
	for text != "" {
		r, size := utf8.DecodeRuneInString(text)
		switch short := strings.IndexRune(escaped, r); {
		case short >= 0:
			b = append(b, '\\', escapeLetters[short])
		case !strconv.IsPrint(r), r == utf8.RuneError && size == 1:
			for _, c := range []byte(text[:size]) {
				b = fmt.Appendf(b, `\x%02x`, c)
			}
		default:
			b = append(b, text[:size]...)
		}
		text = text[size:]
	}
	return string(b) + "'"
}
