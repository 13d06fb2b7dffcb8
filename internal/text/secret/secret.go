// Package secret removes passwords from output and logs.
package secret

import (
	"io"
	"regexp"
	"strings"
)

// passwords matches the passwords in parameters and in URLs, even if the URL is mistyped. A
// password in a PostgreSQL URL may contain any character, including characters that URL syntax
// does not allow in a password. So may an access key in an S3 URL, whose ID is hidden as well.
// Without a scheme, a port or a path must follow the host, so that a key such as user:ann@example.com stays whole.
var passwords = regexp.MustCompile(strings.Join([]string{
	`(postgres(?:ql)?://[^\s:@/]*:|(?i:s3)://)\S*(@)`,
	`(://[^\s:@/]*:)[^\s@/]*(@)`,
	`((?i:password|\bpwd) *= *)(?:'(?:[^'\\]|\\.)*'|[^\s&"'` + "`" + `]+)`,
	`(\w:)[^\s:@/]+(@[\w.-]+(?::\d|/))`,
}, "|"))

// Hide returns text with xxxxx in place of passwords.
func Hide(text string) string { return passwords.ReplaceAllString(text, "$1$3$5${6}xxxxx$2$4$7") }

// hiddenError is an error whose text has no passwords.
type hiddenError struct{ error }

// Error returns an error that wraps err, and whose text has no passwords.
func Error(err error) error { return hiddenError{err} }

func (e hiddenError) Error() string { return Hide(e.error.Error()) }
func (e hiddenError) Unwrap() error { return e.error }

// hiding is an io.Writer that applies Hide.
type hiding struct{ io.Writer }

// Writer returns a writer that hides passwords. A password is hidden only if it is not split
// across calls to Write. Log lines meet that condition.
func Writer(w io.Writer) io.Writer { return hiding{w} }

// Write implements io.Writer.
func (h hiding) Write(text []byte) (int, error) {
	if !passwords.Match(text) {
		return h.Writer.Write(text)
	}
	if _, err := io.WriteString(h.Writer, Hide(string(text))); err != nil {
		return 0, err
	}
	return len(text), nil
}
