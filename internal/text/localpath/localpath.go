// Package localpath recognizes paths that the operating system would not interpret as the user
// intends: URLs, paths on other machines, and paths with a leading tilde or an unexpanded variable.
package localpath

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/quern-io/quern/internal/text/placeholder"
	"github.com/quern-io/quern/internal/text/secret"
)

// remote matches s3://bucket, nas:/vol, nas:~/dir, ann@nas:dir and \\nas\share. Any other colon
// is part of a local name, as in 2026-12-24T18:00 or user:ann.jsonl.
var remote = regexp.MustCompile(`^(?:[^/]+:~?/|[\w.-]+@[\w.-]+:(?:\D|$)|\\\\)`)

// IsBucket reports whether path is an s3:// URL, which only the targets of backups may be.
func IsBucket(path string) bool { return len(path) >= 5 && strings.EqualFold(path[:5], "s3://") }

// Check returns an error if path is a URL or names another machine.
func Check(path string) error {
	if remote.MatchString(path) {
		return fmt.Errorf("%s is not a local path: URLs and other machines are not supported, except s3:// for backups; mount the target or copy the files, or put ./ before a local name", secret.Hide(path))
	}
	return nil
}

// CheckExpanded returns an error if the part of path that does not exist has something that a shell or a
// template should have replaced.
func CheckExpanded(path string) error {
	missing := ""
	for at := filepath.Clean(path); at != filepath.Dir(at); at = filepath.Dir(at) {
		if _, err := os.Lstat(at); err == nil {
			break
		}
		missing = filepath.Join(filepath.Base(at), missing)
	}
	if err := placeholder.Check(missing); err != nil {
		return fmt.Errorf("%s: %w or, if this is the name, create it first", path, err)
	}
	if strings.HasPrefix(path, "~/") && strings.HasPrefix(missing, "~") {
		return fmt.Errorf("%s: ~ was not expanded; write the full path", path)
	}
	return nil
}

// Resolve replaces a leading ~ with the home directory, as a shell does, and rejects the paths
// that [Check] or [CheckExpanded] rejects. As an exception, a path that exists is returned unchanged, so that data
// already stored under that literal name is still found.
func Resolve(path string) (string, error) {
	first, _, more := strings.Cut(path, "/")
	tilde := first == "~" || (more && strings.HasPrefix(first, "~"))
	wrong := Check(path)
	if !tilde && wrong == nil {
		return path, CheckExpanded(path)
	}
	if _, err := os.Lstat(path); err == nil {
		return path, nil
	}
	switch {
	case wrong != nil:
		return "", wrong
	case first != "~":
		return "", fmt.Errorf("%s: another user's home directory is not expanded; write the full path", path)
	}
	home, err := os.UserHomeDir()
	if err != nil {
		return "", fmt.Errorf("%s: %w", path, err)
	}
	path = home + path[1:]
	return path, CheckExpanded(path)
}
