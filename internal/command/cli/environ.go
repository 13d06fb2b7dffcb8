package cli

import (
	"os"
	"slices"
	"strings"
)

// untrimmed lists the variables in which leading and trailing spaces are significant.
var untrimmed = []string{"QUERN_DATA", "QUERN_CONFIG", "PGPASSWORD", "PGSSLPASSWORD", "CONSUL_HTTP_AUTH"}

// TidyVariables applies [Tidy] to the environment variables that start with one of the prefixes,
// and unsets those that are empty. The environment itself is changed because some libraries read
// it directly. The returned function undoes the changes, so that child processes inherit the
// original environment.
func TidyVariables(prefixes ...string) (restore func()) {
	before := os.Environ()
	before = slices.DeleteFunc(before, func(entry string) bool {
		return !slices.ContainsFunc(prefixes, func(p string) bool { return strings.HasPrefix(entry, p) })
	})
	for _, entry := range before {
		name, value, _ := strings.Cut(entry, "=")
		if value = Tidy(name, value); value == "" {
			_ = os.Unsetenv(name)
		} else {
			_ = os.Setenv(name, value)
		}
	}
	return func() {
		for _, entry := range before {
			name, value, _ := strings.Cut(entry, "=")
			_ = os.Setenv(name, value)
		}
	}
}

// Tidy removes the white space that editors and shells leave around a variable's value.
func Tidy(name, value string) string {
	trimmed := strings.TrimSpace(value)
	if trimmed != "" && slices.Contains(untrimmed, name) {
		return strings.Trim(value, "\r\n")
	}
	return trimmed
}
