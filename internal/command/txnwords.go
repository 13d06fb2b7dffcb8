package command

import (
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"unicode"
	"unicode/utf8"
)

// split splits a line of a transaction into words. The line is either a JSON array of strings, or
// uses shell quoting without variables and globs. A # at the start of a word begins a comment.
func split(line string) (words []string, err error) {
	if strings.HasPrefix(strings.TrimSpace(line), "[") {
		return splitJSON(line)
	}
	for {
		if line = strings.TrimLeft(line, " \t"); line == "" || line[0] == '#' {
			return words, nil
		}
		var word string
		if word, line, err = cutWord(line); err != nil {
			return nil, err
		}
		words = append(words, word)
	}
}

func splitJSON(line string) ([]string, error) {
	var elements []*string
	if err := json.Unmarshal([]byte(line), &elements); err != nil {
		return nil, fmt.Errorf("invalid JSON array of strings: %w", err)
	}
	words := make([]string, len(elements))
	for i, element := range elements {
		if element == nil {
			return nil, errors.New("invalid JSON array of strings: it contains null")
		}
		words[i] = *element
	}
	return words, nil
}

// cutWord returns the first word of line and the rest of the line.
func cutWord(line string) (first, rest string, err error) {
	if r, _ := utf8.DecodeRuneInString(line); strings.ContainsRune("“”„‘’‚", r) {
		return "", "", fmt.Errorf(`the typographic quote %c cannot quote a word; use ' or ", or put the whole word in plain quotes if the character is part of it`, r)
	}
	start, line, err := cutQuoted(line)
	if err != nil {
		return "", "", err
	}
	word, quote := []byte(start), byte(0) // quote is the open quote character, or 0
	for i := 0; i < len(line); i++ {
		switch c := line[i]; {
		case c == '\\' && quote != '\'' && i+1 < len(line):
			i++
			if quote == '"' && line[i] != '"' && line[i] != '\\' {
				word = append(word, '\\')
			}
			word = append(word, line[i])
		case quote != 0 && c == quote:
			quote = 0
		case quote != 0:
			word = append(word, c)
		case c == '\'' || c == '"':
			quote = c
		case c == ' ' || c == '\t':
			return string(word), line[i:], nil
		default:
			if r, _ := utf8.DecodeRuneInString(line[i:]); looksLikeSpace(r) {
				return "", "", fmt.Errorf("%U is white space that does not separate words; replace it with a plain space, or put the word in quotes", r)
			}
			word = append(word, c)
		}
	}
	if quote != 0 {
		return "", "", notClosed(quote)
	}
	return string(word), "", nil
}

// looksLikeSpace reports whether r is blank or invisible, so that a reader cannot tell whether the
// character is part of a word. Text copied from a web page or a document often contains such
// characters.
func looksLikeSpace(r rune) bool {
	return unicode.IsSpace(r) || r == '\u200b' || r == '\u2060' || r == '\ufeff'
}

func notClosed(quote byte) error { return fmt.Errorf("the quote %c is not closed", quote) }
