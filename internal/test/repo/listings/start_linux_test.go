//go:build system

package listings

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"testing"

	"github.com/quern-io/quern/internal/test/rig/consulproc"
	"github.com/quern-io/quern/internal/test/rig/testservice"
)

// clonePrelude replaces "git clone" with a link to this module, and takes dependencies from the
// module cache. If Python is not installed, the prelude uses the Python in .tools.
//
// With -trimpath, the build cache treats Quern as a dependency differently from Quern as the main
// module. So "go build" checks that the reader's go.mod resolves all packages, and then builds the
// files within this module, which does not compile Quern a second time.
const clonePrelude = `export GOPROXY=off GOSUMDB=off
git() { ln -s "$LISTINGS_ROOT" quern; }
go() {
	if [[ $* == build ]]; then
		command go list -deps >/dev/null
		command go -C "$LISTINGS_ROOT" build -o "$PWD/$(command go list)" "$PWD"/*.go
	else
		command go "${@/=..\/quern/=$LISTINGS_ROOT}"
	fi
}
type -P python3 >/dev/null || python3() { "$LISTINGS_ROOT/.tools/grpcio/python" "$@"; }
`

// fileName matches the comment that names the file to which a listing is saved.
var fileName = regexp.MustCompile(`^(?://|#) (\w+\.\w+)\n`)

// TestStart follows docs/guide/start.md in one shell, as a reader would. A text listing is the expected
// output of the preceding shell listing.
func TestStart(t *testing.T) {
	needNetwork(t)
	if _, err := consulproc.Find(); err != nil {
		testservice.Lacking(t, "consul", err.Error())
	}
	if _, err := exec.LookPath("python3"); err != nil {
		if _, err := os.Stat(filepath.Join(root, ".tools/grpcio/python")); err != nil {
			testservice.Lacking(t, "python3", err.Error())
		}
	}
	database := administrator(t)

	saved := t.TempDir()
	script, printed := clonePrelude, ""
	for i, listing := range listingsIn(t, read(t, "docs/guide/start.md")) {
		language, text := listing[1], listing[2]
		file := filepath.Join(saved, strconv.Itoa(i))
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		switch name := fileName.FindStringSubmatch(text); {
		case language == "sh":
			printed = file + ".out"
			script += fmt.Sprintf("{\n%s} >%s\n", text, printed)
		case language == "text":
			script += fmt.Sprintf("diff %s %s\n", file, printed)
		case language == "sql":
			administer(t, database, text)
		case name != nil:
			script += fmt.Sprintf("cp %s %s\n", file, name[1])
		default:
			t.Errorf("no test runs listings in language %s:\n%s", language, text)
		}
	}
	start(t, t.TempDir(), script).end(t, 0)
}
