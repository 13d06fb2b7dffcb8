// Package replay lets a seed repeat its run: the order of goroutines, select statements, timers, maps and all
// random numbers.
//
// That takes a test binary whose runtime has the overlay that the command overlay generates. scripts/replay.sh builds
// one. Each seed then runs in a new process, because a run leaves caches behind that change the next one. The test
// calls [Serve] first, and [Spawn] for each seed.
//
// A run repeats if it takes place in a testing/synctest bubble, and reads nothing from the machine; testnode.Simulated
// sees to that for a node. A [Digest] shows whether it has. Any change of the code may change the run.
//
// With the overlay, a goroutine of the bubble runs until it blocks or yields. So such runs cannot replace those on
// Go's own runtime, which preempts goroutines and runs them in parallel.
package replay

import (
	"bytes"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"testing/cryptotest"
	"time"

	"github.com/quern-io/quern/internal/test/rig/seeds"
)

const (
	// orderVariable has the seed of the patched runtime. Go's own runtime ignores it.
	orderVariable = "QUERN_REPLAY"
	// onlyVariable is set by .ci/run; see [SkipIfLeftToOverlay].
	onlyVariable = "QUERN_ONLY_REPLAYS"
)

// patched is set by a file of the overlay.
var patched bool

// Enabled reports whether the binary has the overlay.
func Enabled() bool { return patched }

// SkipIfLeftToOverlay skips a test whose order of goroutines would be random, if the caller of go test has
// promised to run it with the overlay instead.
func SkipIfLeftToOverlay(t *testing.T) {
	t.Helper()
	if !patched && os.Getenv(onlyVariable) != "" {
		t.Skip("make test-seeds runs this test with a fixed order of goroutines")
	}
}

// Serve does nothing unless [Spawn] has started the process. It then runs the seed, reports the result, and exits.
// The test must not be parallel yet.
func Serve[R any](t *testing.T, run func(seed uint64) R) {
	t.Helper()
	if os.Getenv(orderVariable) == "" {
		return
	}
	seed := seeds.One(t)
	cryptotest.SetGlobalRandom(t, seed)
	result := run(seed)
	if t.Failed() {
		t.FailNow()
	}
	if err := json.NewEncoder(os.Stdout).Encode(result); err != nil {
		t.Fatal(err)
	}
	os.Exit(0)
}

// Spawn runs a seed in a new process of the named test, which must call [Serve], and returns the result.
// The standard error of the process goes to log. Spawn also works without the overlay.
func Spawn[R any](t *testing.T, test string, seed uint64, log io.Writer) (result R, err error) {
	t.Helper()
	child := exec.CommandContext(t.Context(), os.Args[0], append(ownFlags(), "-test.run=^"+test+"$")...)
	child.Env = append(os.Environ(),
		fmt.Sprint(seeds.Variable, "=", seed), fmt.Sprint(orderVariable, "=", seed),
		"TZ=UTC", "GOGC=400", "GORACE=halt_on_error=1 "+os.Getenv("GORACE"))
	if patched {
		child.Env = append(child.Env, "GOMAXPROCS=1")
	}
	child.Stderr = log
	var out bytes.Buffer
	child.Stdout = &out
	err = runWithin(child, seedLimit)
	if err == nil {
		err = json.Unmarshal(out.Bytes(), &result)
	}
	if err != nil {
		return result, fmt.Errorf("the process of seed %d has failed: %w\n%s", seed, err, bytes.TrimSpace(out.Bytes()))
	}
	return result, nil
}

// seedLimit is the real time after which a seed counts as hanging. It is far above that of the slowest seed.
const seedLimit = 30 * time.Minute

// runWithin runs a Go program. If that takes longer than the limit, the program prints its stacks and ends. The limit
// is kept here, because no timer fires in a process whose only running goroutine is never preempted.
func runWithin(child *exec.Cmd, limit time.Duration) error {
	if err := child.Start(); err != nil {
		return err
	}
	hangs := time.AfterFunc(limit, func() { _ = child.Process.Signal(syscall.SIGQUIT) }) // it may just have ended
	err := child.Wait()
	if !hangs.Stop() && err != nil {
		return fmt.Errorf("it has not ended within %v: %w", limit, err)
	}
	return err
}

// ownFlags returns the flags of this process that are not those of package testing.
func ownFlags() (args []string) {
	flag.Visit(func(f *flag.Flag) {
		if !strings.HasPrefix(f.Name, "test.") {
			args = append(args, "-"+f.Name+"="+f.Value.String())
		}
	})
	return args
}

// Report prints the digest of a seed that the environment has selected.
func Report(t *testing.T, digest string) {
	t.Helper()
	if patched && os.Getenv(seeds.Variable) != "" {
		fmt.Fprintln(os.Stdout, "digest:", digest)
	}
}

// Check fails if any of n seeds has two different digests in two runs, or the digest of another seed. It skips
// the test without the overlay.
func Check(t *testing.T, n int, run func(seed uint64) (digest string)) {
	t.Helper()
	if !patched {
		t.Skip("needs the overlay of make test-seeds")
	}
	seen := make(map[string]bool)
	for seed := range seeds.Each(t, n) {
		first, second := run(seed), run(seed)
		switch {
		case first == "" || first != second:
			t.Errorf("seed %d has the digests %q and %q", seed, first, second)
		case seen[first]:
			t.Errorf("seed %d has the digest of an earlier seed", seed)
		}
		seen[first] = true
	}
}
