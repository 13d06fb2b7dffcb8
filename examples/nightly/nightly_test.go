//go:build system

package nightly

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/quern-io/quern/internal/test/rig/nodeproc"
)

// fakeDate is a date command that prints a different day each time it runs.
const fakeDate = "#!/bin/sh\necho $$\n"

// cannotRead wraps the quern binary and makes "map get" fail.
const cannotRead = `#!/bin/sh
[ "$1 $2" != "map get" ] || exit 1
exec "$REAL_QUERN" "$@"
`

// fleet is a node and a directory in which all simulated machines run their jobs.
type fleet struct {
	dir string
	env []string
}

func newFleet(t *testing.T) *fleet {
	t.Helper()
	if _, err := exec.LookPath("sh"); err != nil {
		t.Skip(err)
	}
	binary, err := nodeproc.Build(t.Context(), t.TempDir(), true) // the same build as make test
	if err != nil {
		t.Fatal(err)
	}
	data := filepath.Join(t.TempDir(), "data")
	p, err := nodeproc.Serve(binary, data, "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(p.Kill)
	node, err := p.Ready(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	f := &fleet{dir: t.TempDir()}
	f.program(t, "date", fakeDate)
	f.program(t, "cannot-read", cannotRead)
	// QUERN_FENCING_TOKEN is set as if the machines' scripts were already running under an
	// unrelated lock.
	f.env = append(os.Environ(), "PATH="+f.dir+":"+os.Getenv("PATH"),
		"QUERN="+binary, "REAL_QUERN="+binary, "QUERN_ADDR="+node.GRPC, "QUERN_FENCING_TOKEN=1")
	return f
}

func (f *fleet) program(t *testing.T, name, text string) {
	t.Helper()
	if err := os.WriteFile(filepath.Join(f.dir, name), []byte(text), 0o700); err != nil {
		t.Fatal(err)
	}
}

// run starts the job on one machine and returns the exit code.
func (f *fleet) run(t *testing.T, job string, env ...string) int {
	t.Helper()
	script, err := filepath.Abs("nightly.sh")
	if err != nil {
		t.Error(err)
	}
	c := exec.CommandContext(t.Context(), script, "sh", "-c", job)
	c.Dir, c.Env = f.dir, append(f.env, env...)
	out, err := c.CombinedOutput()
	if failed := (*exec.ExitError)(nil); errors.As(err, &failed) {
		return failed.ExitCode()
	}
	if err != nil {
		t.Errorf("%v: %s", err, out)
	}
	return 0
}

// TestNightly starts four machines at the same time, each with a different date. The job fails on
// the first machine and succeeds on the second, and the other machines find that the job is done.
// A machine that cannot check whether the job is done must not run the job again.
func TestNightly(t *testing.T) {
	t.Parallel()
	f := newFleet(t)
	const job = `echo $QUERN_FENCING_TOKEN >>runs; test -e failed || { touch failed; exit 9; }; touch "done"`
	codes := make([]int, 4)
	var all sync.WaitGroup
	for i := range codes {
		all.Go(func() { codes[i] = f.run(t, job) })
	}
	all.Wait()
	sum := 0
	for _, code := range codes {
		sum += code
	}
	if sum != 9 {
		t.Errorf("exit codes %v", codes)
	}
	if code := f.run(t, job, "QUERN="+filepath.Join(f.dir, "cannot-read")); code == 0 {
		t.Error("exit code 0, although the script could not check whether the job was done")
	}
	runs, err := os.ReadFile(filepath.Join(f.dir, "runs"))
	if err != nil {
		t.Fatal(err)
	}
	lines := strings.Count(string(runs), "\n")
	if _, err := os.Stat(filepath.Join(f.dir, "done")); err != nil || lines != 2 {
		t.Errorf("%d runs, %v:\n%s", lines, err, runs)
	}
}
