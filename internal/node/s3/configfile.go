package s3

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"strings"
	"unicode"

	"gopkg.in/ini.v1"

	"github.com/quern-io/quern/internal/text/textfile"
)

// settings maps lower-case names to values. A nested setting has a name such as s3.endpoint_url.
type settings map[string]string

// A section is a part of an AWS file. Its header is the text between the brackets.
type section struct {
	header string
	values settings
}

// dialect makes package ini read the files of the AWS CLI. It keeps comments and quotes in the values, because they
// mean something else in a command.
var dialect = ini.LoadOptions{
	InsensitiveKeys: true, AllowNestedValues: true, AllowNonUniqueSections: true,
	IgnoreContinuation: true, IgnoreInlineComment: true, PreserveSurroundedQuote: true,
}

// misread lists the forms that package ini would silently read differently than the AWS CLI does.
var misread = []struct {
	form    *regexp.Regexp
	problem string
}{
	{regexp.MustCompile(`\r[^\r\n]`), "ends with a lone carriage return; use LF or CRLF"},
	{regexp.MustCompile(`(?m)^[ \t]+[\w.-]+[ \t]*[=:]\s*$`), "is indented, but has no value; remove the line or its indentation"},
	{regexp.MustCompile(`(?mi)^[ \t]*` + processSetting + `.*\n\s*[ \t][^\s#;]`), "is followed by an indented line; write the command on one line, and do not indent the next"},
	{regexp.MustCompile("(?m)^[ \t]*[\\w.-]+[ \t]*[=:][ \t]*(`|\"\"\")"), "has a value that begins with a backtick or three quotes; put it in single quotes"},
}

// errSyntax replaces the errors of package ini. They quote the line, which may hold a key.
var errSyntax = errors.New("each line must be [PROFILE] or NAME = VALUE, and a header must not be indented")

// parseSections parses a file of the AWS CLI. It merges repeated sections.
func parseSections(content []byte) ([]section, error) {
	text, err := textfile.UTF8(content)
	if err != nil {
		return nil, err
	}
	for _, m := range misread {
		if at := m.form.FindIndex(text); at != nil {
			return nil, fmt.Errorf("line %d %s", 1+bytes.Count(text[:at[0]], []byte("\n")), m.problem)
		}
	}
	file, err := ini.LoadSources(dialect, text)
	if err != nil {
		return nil, errSyntax
	}
	var sections []section
	byHeader := map[string]settings{}
	for _, s := range file.Sections()[1:] { // the first holds the lines before any header
		header, _, _ := strings.Cut(s.Name(), "]") // a comment may have another bracket
		header = strings.TrimSpace(header)
		values, err := settingsOf(s)
		if err != nil {
			return nil, err
		}
		byHeader[header] = merged(byHeader[header], values)
		sections = append(sections, section{header: header})
	}
	for i, s := range sections {
		sections[i].values = merged(byHeader[ini.DefaultSection], byHeader[s.header])
	}
	return sections, nil
}

// settingsOf returns the settings of a section, including the nested ones.
func settingsOf(s *ini.Section) (settings, error) {
	values := settings(s.KeysHash())
	for _, key := range s.Keys() {
		if key.NestedValues() == nil {
			continue
		}
		nested, err := ini.LoadSources(dialect, []byte(strings.Join(key.NestedValues(), "\n")))
		if err != nil || len(nested.Sections()) > 1 {
			return nil, errSyntax
		}
		for name, value := range nested.Section("").KeysHash() {
			values[key.Name()+"."+name] = value
		}
	}
	return values, nil
}

// merged returns the settings of both arguments. The second takes precedence.
func merged(base, over settings) settings {
	all := settings{}
	maps.Copy(all, base)
	maps.Copy(all, over)
	return all
}

var inlineComment = regexp.MustCompile(`\s+[#;].*`)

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
