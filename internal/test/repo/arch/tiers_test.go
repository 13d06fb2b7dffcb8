package arch

import (
	"go/build"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

var (
	// processImport matches the imports through which a test starts a process or finds a service.
	processImport = regexp.MustCompile(`(?m)^\t"(os/exec|.*/internal/test/rig/(\w+proc|browser|testservice))"$`)
	// privateSwitch matches the ways of sizing or seeding a test that packages tier and seeds replace.
	privateSwitch = regexp.MustCompile(`testing\.Short\(|QUERN_\w+_SEED`)
)

// TestTiers checks that some target runs every test file, and that the first tier needs no service
// and no child process.
func TestTiers(t *testing.T) {
	t.Parallel()

	err := filepath.WalkDir(root, func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if d.IsDir() {
			return skipFolder(path, d.Name())
		}
		if strings.HasSuffix(path, "_test.go") {
			checkTier(t, path)
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}

func checkTier(t *testing.T, path string) {
	t.Helper()
	source, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	if found := privateSwitch.Find(source); found != nil {
		t.Errorf("%s contains %s: use package tier or seeds", path, found)
	}
	if builtWith(t, path) {
		if found := processImport.FindSubmatch(source); found != nil {
			t.Errorf("%s imports %s, so it needs the tag system or long", path, found[1])
		}
		return
	}
	// These are the tags of "make test", "make test-all", "make test-long" and "make released".
	if !builtWith(t, path, "smoke", "system", "invariants") && !builtWith(t, path, "long") && !builtWith(t, path, "system", "released") {
		t.Errorf("no target builds %s: check its build constraint", path)
	}
}

// builtWith reports whether the tags select the file on Linux or on macOS.
func builtWith(t *testing.T, path string, tags ...string) bool {
	t.Helper()
	for _, system := range []string{"linux", "darwin"} {
		context := build.Default
		context.GOOS = system
		context.BuildTags = tags
		built, err := context.MatchFile(filepath.Split(path))
		if err != nil {
			t.Fatal(err)
		}
		if built {
			return true
		}
	}
	return false
}
