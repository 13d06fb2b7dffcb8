package s3

import (
	"fmt"
	"maps"
	"regexp"
	"strings"
	"unicode"

	"github.com/quern-io/quern/internal/text/textfile"
)

// settings maps lower-case names to values. A nested setting has a name such as s3.endpoint_url.
type settings map[string]string

// A section is a part of an AWS file. Its header is the text between the brackets.
type section struct {
	header string
	values settings
}

var (
	lineEnd       = regexp.MustCompile(`\r\n?|\n`)
	headerLine    = regexp.MustCompile(`^\[\s*([^]]*?)\s*]`)
	settingLine   = regexp.MustCompile(`^([^[=:][^=:]*?)\s*[=:]\s*(.*)`)
	inlineComment = regexp.MustCompile(`\s+[#;].*`)
)

// parseSections parses the dialect of the AWS CLI, which uses Python's configparser. Like the AWS
// SDKs, it also accepts quotes around values, comments after them, uneven indentation and repeated
// sections. The error quotes nothing, because any line may hold a key.
func parseSections(content []byte) ([]section, error) {
	if text, err := textfile.UTF8(content); err == nil { // otherwise a comment is probably in a legacy encoding
		content = text
	}
	var (
		sections   []section
		byHeader   = map[string]settings{}
		current    = settings{}
		last       string // the last setting that was not nested
		lastIndent int
	)
	for i, line := range lineEnd.Split(string(content), -1) {
		text := strings.TrimSpace(line)
		indent := strings.Index(line, text)
		below := last != "" && indent > lastIndent
		header, setting := headerLine.FindStringSubmatch(text), settingLine.FindStringSubmatch(text)
		switch {
		case text == "" || text[0] == '#' || text[0] == ';':
		case header != nil:
			if byHeader[header[1]] == nil {
				byHeader[header[1]] = settings{}
				sections = append(sections, section{header[1], byHeader[header[1]]})
			}
			current, last = byHeader[header[1]], ""
		case below && text[0] != '[' && (setting == nil || last == processSetting):
			current[last] += "\n" + text
		case setting == nil:
			return nil, fmt.Errorf("line %d must be [PROFILE] or NAME = VALUE", i+1)
		case below && current[last] == "":
			current[last+"."+strings.ToLower(setting[1])] = setting[2]
		default:
			last, lastIndent = strings.ToLower(setting[1]), indent
			current[last] = setting[2]
		}
	}
	for i, s := range sections {
		sections[i].values = merged(byHeader["DEFAULT"], s.values)
	}
	return sections, nil
}

// merged returns the settings of both arguments. The second takes precedence.
func merged(base, over settings) settings {
	all := settings{}
	maps.Copy(all, base)
	maps.Copy(all, over)
	return all
}

// get returns a value without its comment and its quotes.
func (s settings) get(name string) string {
	value := strings.TrimSpace(inlineComment.ReplaceAllString(s[name], ""))
	if n := len(value); n >= 2 && value[0] == value[n-1] && (value[0] == '"' || value[0] == '\'') {
		return value[1 : n-1]
	}
	return value
}

// splitWords splits text as a POSIX shell does, but expands nothing. It returns nil if a quote is not closed.
func splitWords(text string) (words []string) {
	var (
		word           []rune
		quote          rune
		begun, escaped bool
	)
	for _, r := range text + " " {
		switch {
		case escaped:
			if quote != 0 && r != quote && r != '\\' {
				word = append(word, '\\')
			}
			word, escaped = append(word, r), false
		case r == '\\' && quote != '\'':
			escaped, begun = true, true
		case r == quote:
			quote = 0
		case quote == 0 && (r == '"' || r == '\''):
			quote, begun = r, true
		case quote != 0 || !unicode.IsSpace(r):
			word, begun = append(word, r), true
		case begun:
			words = append(words, string(word))
			word, begun = nil, false
		}
	}
	if begun {
		return nil
	}
	return words
}
