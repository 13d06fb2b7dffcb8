package arch

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

var (
	// topLevel matches a declaration of a function, a method or a variable, and captures its name.
	topLevel   = regexp.MustCompile(`(?m)^(?:func (?:\(.*?\) )?|var )(\w+).*(?:\n+[\t})].*)*`)
	figureCall = regexp.MustCompile(`\bfigure\.(AtMost|AtLeast|Within|Measure)\(`)
	anyWord    = regexp.MustCompile(`\w+`)
)

// TestEveryFigureIsMeasured checks that "make limits" reaches each function that has a figure. It follows
// names without resolving them, so a function can pass because of a namesake.
func TestEveryFigureIsMeasured(t *testing.T) {
	t.Parallel()
	sources := make(map[string][]byte) // of the tests, by directory
	err := filepath.WalkDir(root, func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if d.IsDir() {
			return skipFolder(path, d.Name())
		}
		if !strings.HasSuffix(path, "_test.go") {
			return nil
		}
		source, err := os.ReadFile(path)
		dir := filepath.Dir(path)
		sources[dir] = append(sources[dir], source...)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	for dir, source := range sources {
		for _, name := range unmeasured(string(source)) {
			t.Errorf("%s: %s has a limit that nothing enforces: name its test in BenchmarkLimits", dir, name)
		}
	}
}

// unmeasured returns the functions of a package that have figures, and to which no benchmark with figures leads.
func unmeasured(source string) (names []string) {
	if !strings.Contains(source, "/rig/figure\"\n") {
		return nil
	}
	unreached := make(map[string]string) // declarations by name
	var todo []string
	for _, match := range topLevel.FindAllStringSubmatch(source, -1) {
		text, name := match[0], match[1]
		unreached[name] += text
		if strings.HasPrefix(name, "Benchmark") && figureCall.MatchString(text) {
			todo = append(todo, name)
		}
	}
	for len(todo) > 0 {
		name := todo[0]
		todo = append(todo[1:], anyWord.FindAllString(unreached[name], -1)...)
		delete(unreached, name)
	}
	for name, text := range unreached {
		if figureCall.MatchString(text) {
			names = append(names, name)
		}
	}
	return names
}
