// Package placeholder recognizes syntax that a shell or a template should have replaced.
package placeholder

import (
	"errors"
	"fmt"
	"regexp"
	"strings"
)

var syntax = regexp.MustCompile(strings.Join([]string{
	`\$[{(][^})]*[})]?`,                    // shells, Compose, Kubernetes and make
	`\B\$[A-Za-z_]\w*`,                     // shells, unless the sign is part of a word
	`\$[A-Z_]{2}\w*`,                       // even then, if the name is in capitals
	`%[A-Za-z_]\w{2,}%`,                    // Windows; shorter names are the escapes of URLs
	`\{\{[^}]*\}*|\{%|<%`,                  // Go's templates, Jinja and ERB
	`<no value>|<nil>`,                     // what Go's templates print for a missing value
	"`[^`]+`",                              // a shell's command
	`^%[A-Za-z]/|#\{`,                      // systemd and Ruby
	`<[A-Z_]+>|@[A-Z_]+@|__[A-Z][A-Z_]*__`, // what a script or a reader should have filled in
}, "|"))

// Check returns an error if text has a placeholder.
func Check(text string) error {
	if strings.HasPrefix(text, `"`) || strings.HasPrefix(text, "'") { // an environment file of Docker keeps them
		return errors.New("its quotes were not removed; write the value without them")
	}
	if found := syntax.FindString(text); found != "" {
		return fmt.Errorf("%s was not expanded, and Quern expands no variables or templates; write the value itself", found)
	}
	return nil
}
