package pgproc

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/quern-io/quern/internal/test/rig/nodeproc"
)

// ErrMissing means that PostgreSQL is not installed.
var ErrMissing = errors.New("pgproc: PostgreSQL's initdb not found on PATH, in /usr/lib/postgresql/*/bin or in .tools/postgresql; run make postgres to download it")

// ErrNoBouncer means that PgBouncer is not installed.
var ErrNoBouncer = errors.New("pgproc: PgBouncer not found on PATH, in /usr/sbin or in .tools/pgbouncer; run make pgbouncer to download it")

// binEnv is the environment variable that overrides the directory of initdb and postgres.
const binEnv = "QUERN_POSTGRES_BIN"

// find returns the directory that contains initdb and postgres.
func find() (string, error) {
	if bin := os.Getenv(binEnv); bin != "" {
		return bin, nil
	}
	if path, err := exec.LookPath("initdb"); err == nil {
		if path, err = filepath.EvalSymlinks(path); err == nil && hasServer(filepath.Dir(path)) {
			return filepath.Dir(path), nil
		}
	}
	if bin := newest("/usr/lib/postgresql"); bin != "" {
		return bin, nil
	}
	if bin := newest(filepath.Join(nodeproc.Tools(), "postgresql/usr/lib/postgresql")); bin != "" {
		return bin, nil
	}
	return "", ErrMissing
}

// findBouncer returns the path of pgbouncer. If a script downloaded pgbouncer, the result root is
// the directory into which the download was unpacked.
func findBouncer() (program, root string, err error) {
	if path, err := exec.LookPath("pgbouncer"); err == nil {
		return path, "", nil
	}
	for _, root := range []string{"", filepath.Join(nodeproc.Tools(), "pgbouncer")} {
		path := filepath.Join(root, "/usr/sbin/pgbouncer") // /usr/sbin is not always on PATH
		if info, err := os.Stat(path); err == nil && !info.IsDir() {
			return path, root, nil
		}
	}
	return "", "", ErrNoBouncer
}

// newest returns the bin directory of the highest version in dir, or "" if there is none.
func newest(dir string) string {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return ""
	}
	best, found := 0, ""
	for _, e := range entries {
		bin := filepath.Join(dir, e.Name(), "bin")
		if version, err := strconv.Atoi(e.Name()); err == nil && version > best && hasServer(bin) {
			best, found = version, bin
		}
	}
	return found
}

func hasServer(bin string) bool {
	for _, name := range []string{"initdb", "postgres"} {
		if info, err := os.Stat(filepath.Join(bin, name)); err != nil || info.IsDir() {
			return false
		}
	}
	return true
}

// libraries returns an LD_LIBRARY_PATH setting for the libraries that were unpacked in root.
func libraries(root string) string {
	var found []string
	for _, folder := range []string{"usr/lib", "lib"} {
		below, _ := filepath.Glob(filepath.Join(root, folder, "*-linux-*")) // the pattern is well-formed
		found = append(found, below...)
	}
	return "LD_LIBRARY_PATH=" + strings.Join(found, ":")
}
