//go:build system

package listings

import (
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/quern-io/quern/internal/test/rig/consulproc"
	"github.com/quern-io/quern/internal/test/rig/testservice"
)

// This pattern captures the rows of a table whose last column is headed "command".
var commands = regexp.MustCompile(`(?m)^\|.*\| command \|\n\|[-|]+\|\n((?:\|.*\|\n)+)`)

// createDatabase creates the database that the listings use.
const createDatabase = "CREATE ROLE quern LOGIN PASSWORD 'secret';\nCREATE DATABASE quern OWNER quern;\n"

// TestCommands runs the commands in the tables of docs/reference/troubleshooting.md against a healthy node,
// Consul and PostgreSQL.
func TestCommands(t *testing.T) {
	needNetwork(t)
	var all []string
	for _, table := range commands.FindAllStringSubmatch(read(t, "docs/reference/troubleshooting.md"), -1) {
		for row := range strings.Lines(table[1]) {
			cells := strings.Split(strings.TrimSuffix(strings.ReplaceAll(row, `\|`, "\x00"), " |\n"), " | ")
			for _, m := range regexp.MustCompile("`([^`]+)`").FindAllStringSubmatch(cells[len(cells)-1], -1) {
				all = append(all, strings.ReplaceAll(m[1], "\x00", "|"))
			}
		}
	}
	if len(all) == 0 {
		t.Fatal("there are none")
	}
	administer(t, administrator(t), createDatabase)
	consul := testservice.Consul(t, consulproc.Options{})
	program, err := consulproc.Find()
	if err != nil {
		t.Fatal(err)
	}
	s := newSection(t)
	s.shell(t, aNode)
	s.shell(t, "export CONSUL_HTTP_ADDR="+consul.Addr()+" PATH=$PATH:"+filepath.Dir(program)+"\nset -x\n"+strings.Join(all, "\n")+"\n")
}
