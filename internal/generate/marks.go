package generate

import (
	"go/ast"
	"go/token"
	"maps"
	"regexp"
	"slices"
	"strings"
)

// A mark is a comment such as "//quern:name Pay", which tells the generator about the declaration below it.
type mark struct {
	at        token.Pos
	word      string
	arguments []string
}

// markForms has the usage of each mark, and the range of the number of its arguments.
var markForms = map[string]struct {
	usage       string
	least, most int
}{
	"kind":       {"//quern:kind", 0, 0},
	"workflow":   {"//quern:workflow", 0, 0},
	"queue":      {"//quern:queue", 0, 0},
	"retries":    {"//quern:retries with some of attempts=5 timeout=30s first=1s longest=5m", 1, 4},
	"with":       {"//quern:with OPTION(ARGUMENTS), whose arguments are names or literals", 1, 1},
	"name":       {"//quern:name NAME", 1, 1},
	"internal":   {"//quern:internal", 0, 0},
	"repeatable": {"//quern:repeatable", 0, 0},
	"refuses":    {"//quern:refuses REFUSAL...", 1, 1000},
	"refused":    {"//quern:refused METHOD", 1, 1},
	"index":      {"//quern:index", 0, 0},
	"upgrade":    {"//quern:upgrade VERSION, which keeps-indexes may follow", 1, 2},

	typeScriptMark: {"//quern:typescript DIRECTORY/FILE.ts", 1, 1},
}

// markPattern also matches the ways in which people mistype a mark, because a mark that was taken for
// prose could leave an internal method public.
var markPattern = regexp.MustCompile(`^(?://+|/\*+)\s*(?:[+@#]|go:)?(?i:quern) ?:(\s*)(\w[\w-]*)(.*?)(?:\*/)?$`)

func parseMark(comment string) (m mark, ok bool) {
	found := markPattern.FindStringSubmatch(comment)
	if found == nil {
		return m, false
	}
	m.word = strings.ToLower(found[2])
	if _, known := markForms[m.word]; found[1] != "" && (!known || isSentence(m.word, found[3])) {
		return m, false // a sentence, or the text of an error
	}
	arguments, _, _ := strings.Cut(found[3], "//")
	m.arguments = strings.Fields(strings.ReplaceAll(arguments, ",", " "))
	if m.word == "with" && len(m.arguments) > 0 {
		m.arguments = []string{strings.TrimSpace(arguments)}
	}
	return m, true
}

// isSentence reports whether a mark's word begins prose, as in "Quern: queue limits apply".
func isSentence(word, rest string) bool {
	switch word {
	case "workflow", "queue", "repeatable":
		return strings.TrimSpace(rest) != ""
	case typeScriptMark:
		return !strings.HasSuffix(strings.TrimSpace(rest), ".ts")
	case "retries", "with":
		return !strings.ContainsAny(rest, "=(")
	default:
		return false
	}
}

func isKindMark(comment string) bool {
	m, ok := parseMark(comment)
	return ok && slices.Contains(forms, form(m.word))
}

// kindMarks returns the positions of the marks that declare kinds.
func kindMarks(file *ast.File) (all []token.Pos) {
	for _, group := range file.Comments {
		for _, c := range group.List {
			if isKindMark(c.Text) {
				all = append(all, c.Pos())
			}
		}
	}
	return all
}

func hasMarks(doc *ast.CommentGroup) bool {
	return doc != nil && slices.ContainsFunc(doc.List, isMark)
}

func isMark(c *ast.Comment) bool {
	_, ok := parseMark(c.Text)
	return ok
}

// lookalikes match the lines that are no marks, but were probably meant as marks. Each captures the mark's word.
var lookalikes = []*regexp.Regexp{
	regexp.MustCompile(`(?i)quern:+(\w+)`),                                     // within other text
	regexp.MustCompile(`(?i)^\W*(?:go:)?quern[\W_]*(\w+)(?:\W+\w+)?\W*$`),      // with another separator
	regexp.MustCompile(`(?i)^\W*(?:go|grains?|workflow|\w*q\w*|\w*ern):(\w+)`), // with another prefix
	regexp.MustCompile(`^//\s*quern[\W_]+(\w+)`),                               // the same, with any arguments
	regexp.MustCompile(`(?i)^\W*(internal)[\s*/]*$`),
}

// checkLookalikes reports the lines of a doc comment that resemble a mark which the declaration does not have.
func (s *source) checkLookalikes(c *ast.Comment, all marks) {
	for _, word := range resembled(c) {
		if rule, known := markForms[word]; known && word != typeScriptMark && !all.has(word) {
			s.warn(c.Pos(), "this looks like a mark, but has no effect; write %s on a line of its own", rule.usage)
		}
	}
}

// suggestsInternal reports whether a line of a comment, which may be nil, resembles the mark "internal".
func suggestsInternal(doc *ast.CommentGroup) bool {
	return doc != nil && slices.ContainsFunc(doc.List, func(c *ast.Comment) bool { return slices.Contains(resembled(c), "internal") })
}

// resembled returns the words of the marks that a comment resembles.
func resembled(c *ast.Comment) (words []string) {
	for line := range strings.Lines(c.Text) {
		for _, pattern := range lookalikes {
			for _, found := range pattern.FindAllStringSubmatch(strings.TrimSpace(line), -1) {
				words = append(words, strings.Replace(strings.ToLower(found[1]), "private", "internal", 1))
			}
		}
	}
	return words
}

func (s *source) collectMarks(file *ast.File) {
	for _, group := range file.Comments {
		for _, c := range group.List {
			if isMark(c) {
				s.unread[c] = true
			}
		}
	}
}

// marks are the valid marks of one declaration, by their words.
type marks map[string]mark

// takeMarks returns the marks in a doc comment, and the rest of its text.
func (s *source) takeMarks(doc *ast.CommentGroup) (marks, string) {
	all := make(marks)
	if doc == nil {
		return all, ""
	}
	reported := len(s.problems)
	for _, c := range doc.List {
		m, ok := parseMark(c.Text)
		if !ok || m.word == typeScriptMark {
			continue
		}
		delete(s.unread, c)
		m.at = c.Pos()
		rule, known := markForms[m.word]
		earlier, repeated := all[m.word]
		switch {
		case !known:
			s.report(m.at, "//quern:%s is not a mark; use one of %s", m.word, strings.Join(slices.Sorted(maps.Keys(markForms)), ", "))
		case len(m.arguments) < rule.least || len(m.arguments) > rule.most:
			s.report(m.at, "this mark has the wrong number of arguments; write %s", rule.usage)
		case repeated && m.word != "refuses" && m.word != "with":
			s.report(m.at, "the declaration already has //quern:%s; remove one of the two", m.word)
		default:
			m.arguments = append(earlier.arguments, m.arguments...)
			all[m.word] = m
		}
	}
	for _, c := range doc.List {
		if len(s.problems) == reported {
			s.checkLookalikes(c, all)
		}
	}
	return all, prose(doc)
}

// prose returns the text of a comment without its marks.
func prose(doc *ast.CommentGroup) string {
	if doc == nil {
		return ""
	}
	rest := slices.DeleteFunc(slices.Clone(doc.List), isMark)
	return strings.TrimSpace((&ast.CommentGroup{List: rest}).Text())
}

// words returns each mark's word and its arguments, in the order of the words.
func (all marks) words() (words []string) {
	for _, word := range slices.Sorted(maps.Keys(all)) {
		words = append(words, word, strings.Join(all[word].arguments, " "))
	}
	return words
}

func (all marks) has(word string) bool {
	_, ok := all[word]
	return ok
}

// allowMarks reports the marks that have no meaning for a declaration, which what describes.
func (s *source) allowMarks(all marks, what string, words ...string) {
	for word, m := range all {
		if !slices.Contains(words, word) {
			s.report(m.at, "//quern:%s does not apply to %s; remove it", word, what)
		}
	}
}

func (s *source) reportUnreadMarks() {
	for c := range s.unread {
		s.report(c.Pos(), "this mark belongs to no kind; put it on a line of its own directly above a type that has //quern:kind, workflow or queue, or above its method or signal")
	}
}
