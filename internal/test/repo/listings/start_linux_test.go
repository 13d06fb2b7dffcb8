//go:build system

package listings

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/quern-io/quern/internal/test/rig/consulproc"
	"github.com/quern-io/quern/internal/test/rig/testservice"
)

const tutorial = "docs/guide/start.md"

// clonePrelude replaces "git clone" with a link to this module, "go install" with the binary under
// test, and takes dependencies from the module cache. If Python is not installed, the prelude uses the
// Python in .tools.
//
// A new project has a copy of the last commit. A workspace makes it use the code under test instead,
// which is compiled already. "quern dev" is stopped as soon as it serves the page and the console.
const clonePrelude = `export GOPROXY=off GOSUMDB=off
git() { ln -s "$LISTINGS_ROOT" quern; }
go() { command go "${@/#install/list}"; }
quern() {
	if [[ $1 != dev ]]; then
		"$LISTINGS_BINARY" "$@"
		return
	fi
	go work init . "$LISTINGS_ROOT"
	"$LISTINGS_BINARY" dev &
	until curl localhost:8080 2>/dev/null; do kill -0 $!; sleep 0.2; done
	curl localhost:7412
	kill $!
	wait $!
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

	saved := t.TempDir()
	script, printed := clonePrelude, ""
	for i, listing := range listingsIn(t, read(t, tutorial)) {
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
		case name != nil:
			script += fmt.Sprintf("cp %s %s\n", file, name[1])
		case language == "go":
			if !strings.Contains(read(t, "internal/command/starter/poll.go.txt"), text) {
				t.Errorf("a new project does not contain this listing:\n%s", text)
			}
		default:
			t.Errorf("no test runs listings in language %s:\n%s", language, text)
		}
	}
	start(t, t.TempDir(), script).end(t, 0)
}
