//go:build system || long

package crash

import (
	"os"
	"path/filepath"
	"regexp"
	"testing"
)

// This pattern matches the version in a data directory's FORMAT file.
var version = regexp.MustCompile(`"version": *\d+`)

// raiseFormat makes a stopped node's data directory look as if a later version of Quern had
// written the directory.
func raiseFormat(t *testing.T, data string) {
	t.Helper()
	path := filepath.Join(data, "FORMAT")
	content, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	raised := version.ReplaceAll(content, []byte(`"version": 1000`))
	if string(raised) == string(content) {
		t.Fatalf("%s names no version:\n%s", path, content)
	}
	write(t, path, string(raised))
}
