package command

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/quern-io/quern/internal/text/shell"
)

// Keys, owners and values can contain arbitrary text from any user, including control characters
// that a terminal would execute. Such text is therefore quoted as $'…' when it is printed as a
// field of its own. Shells and "quern txn" read that form back as the same bytes. All other
// terminal output goes through escapeControls.

// printable formats a field for a line or a table. It returns plain text unchanged, and quotes
// anything else.
func printable(text string) string {
	if utf8.ValidString(text) && !strings.ContainsFunc(text, isInvisible) && !strings.HasPrefix(text, shell.QuoteStart) {
		return text
	}
	return shell.Quote(text)
}

// cell formats a field for a list. If the output is not a terminal, unprintable characters become
// U+FFFD.
func (o *output) cell(text string) string {
	if o.terminal {
		return printable(text)
	}
	return strings.Map(func(r rune) rune {
		if isInvisible(r) {
			return utf8.RuneError
		}
		return r
	}, text)
}

// row formats the fields of one line of a list, and writes an empty field as a dash.
func (o *output) row(fields ...string) string {
	for i, field := range fields {
		fields[i] = o.cell(cmp.Or(field, "-"))
	}
	return strings.Join(fields, "\t")
}

// printableLines is like printable, but allows the value to span several lines.
func printableLines(text string) string {
	if lines := strings.ReplaceAll(text, "\r\n", "\n"); escapeControls(lines) == lines && !strings.HasPrefix(text, shell.QuoteStart) {
		return lines
	}
	return shell.Quote(text)
}

func isInvisible(r rune) bool { return !strconv.IsPrint(r) }

// isControl reports whether a terminal would act on a character instead of displaying it. Tabs and
// line feeds are harmless and do not count.
func isControl(r rune) bool {
	return r != '\n' && r != '\t' && (unicode.IsControl(r) || unicode.Is(unicode.Bidi_Control, r))
}

// cutQuoted unquotes the first word of text if that word is in the syntax of [shell.Quote], and also
// returns the rest of text. A word such as $'abc', which contains no backslash, is left alone:
// such a word counts as a dollar sign followed by an ordinary quoted string.
func cutQuoted(text string) (word, rest string, err error) {
	rest, found := strings.CutPrefix(text, shell.QuoteStart)
	if at := strings.IndexAny(rest, `\'`); !found || at < 0 || rest[at] == '\'' {
		return "", text, nil
	}
	var b []byte
	for !strings.HasPrefix(rest, "'") {
		if rest == "" {
			return "", "", notClosed('\'')
		}
		r, multibyte, tail, err := strconv.UnquoteChar(rest, '\'')
		if err != nil {
			return "", "", fmt.Errorf("invalid escape sequence %.4s; examples are \\n and \\x1b", rest)
		}
		if rest = tail; multibyte {
			b = utf8.AppendRune(b, r)
		} else {
			b = append(b, byte(r))
		}
	}
	return string(b), rest[1:], nil
}

// escapeControls replaces control characters with \uXXXX, and invalid UTF-8 bytes with \xXX. The
// replacement does not change the meaning of JSON, in which such characters occur only inside
// strings.
func escapeControls(text string) string {
	if utf8.ValidString(text) && !strings.ContainsFunc(text, isControl) {
		return text
	}
	var b []byte
	for text != "" {
		r, size := utf8.DecodeRuneInString(text)
		switch {
		case r == utf8.RuneError && size == 1:
			b = fmt.Appendf(b, `\x%02x`, text[0])
		case isControl(r):
			b = fmt.Appendf(b, `\u%04x`, r)
		default:
			b = append(b, text[:size]...)
		}
		text = text[size:]
	}
	return string(b)
}
