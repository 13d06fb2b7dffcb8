//go:build system || long

package cluster

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/quern-io/quern/internal/test/rig/clusterproc"
	"github.com/quern-io/quern/internal/test/rig/seeds"
)

const (
	// roleEnv is the environment variable that turns the test binary into a loader. The variable's
	// value is the loader's configuration.
	roleEnv = "QUERN_TEST_CLUSTER_LOADER"
	// binaryEnv names a prebuilt binary to test. shiftedEnv names a prebuilt binary that was built
	// with the tag shiftedclock.
	binaryEnv  = "QUERN_TEST_CLUSTER_BINARY"
	shiftedEnv = "QUERN_TEST_CLUSTER_SHIFTED"
	// builtEnv names the directory with the other programs that the tests start.
	builtEnv = "QUERN_TEST_CLUSTER_BUILT"
	// proxiesEnv makes the tests use proxies instead of network namespaces.
	proxiesEnv = "QUERN_TEST_CLUSTER_PROXIES"
	// logsEnv is the directory for the logs of failed tests. The default is the temporary
	// directory.
	logsEnv = "QUERN_TEST_CLUSTER_LOGS"
	// patience is the timeout of every wait. It is far longer than any wait should take.
	patience = 2 * time.Minute
)

// These are the paths of two builds of the program under test. The first is the regular build. In
// the second, the wall clock is ahead of the machine's clock by the duration in SHIFTED_CLOCK.
var binary, shifted string

// This directory contains the [programs] that the selected tests need.
var built string

func TestMain(m *testing.M) {
	if config := os.Getenv(roleEnv); config != "" {
		os.Exit(loaderMain(config))
	}
	if v := os.Getenv(versionEnv); v != "" {
		shopMain(v)
	}
	if warmUp := os.Getenv(siteEnv); warmUp != "" {
		siteMain(warmUp)
	}
	if os.Getenv(millEnv) != "" {
		millMain()
	}
	if os.Getenv(parallelEnv) != "" {
		parallelBankMain()
	}
	if os.Getenv(drillEnv) != "" {
		drillMain()
	}
	if os.Getenv(faultyEnv) != "" {
		fmt.Fprintln(os.Stderr, faultyMain(os.Args[1:]))
		os.Exit(1)
	}
	if clusterproc.Entered() {
		if err := clusterproc.Begin(); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		binary = os.Getenv(binaryEnv)
		shifted = os.Getenv(shiftedEnv)
		built = os.Getenv(builtEnv)
		os.Exit(m.Run())
	}
	os.Exit(enter(m))
}

// enter builds the programs and runs the tests, in network namespaces if possible.
func enter(m *testing.M) int {
	flag.Parse()
	if flag.Lookup("test.list").Value.String() != "" {
		return m.Run()
	}
	folder, err := os.MkdirTemp("", "quern-cluster")
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	defer os.RemoveAll(folder)
	// Keep the developer's own settings from affecting the nodes.
	for _, kv := range os.Environ() {
		if name, _, _ := strings.Cut(kv, "="); strings.HasPrefix(name, "QUERN_") && !keepEnv(name) {
			_ = os.Unsetenv(name) // cannot fail for a valid name
		}
	}
	if err := build(folder); err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	if os.Getenv(proxiesEnv) == "" {
		code, err := clusterproc.Enter(binaryEnv+"="+binary, shiftedEnv+"="+shifted, builtEnv+"="+built)
		if err == nil {
			return code
		}
		fmt.Fprintln(os.Stderr, "no network namespaces, so links lead through proxies:", err)
	}
	return m.Run()
}

// keepEnv reports whether a variable configures the tests rather than the nodes.
func keepEnv(name string) bool {
	return strings.HasPrefix(name, "QUERN_TEST_CLUSTER_") || strings.HasPrefix(name, "QUERN_TEST_SERVICES_") ||
		name == seeds.Variable || name == "QUERN_REQUIRE_SERVICES" || name == "QUERN_POSTGRES_BIN" || name == "QUERN_TEST_POSTGRES"
}

// chance returns a random number generator, and logs its seed.
func chance(t *testing.T) *rand.Rand {
	t.Helper()
	return rand.New(rand.NewPCG(seeds.One(t), 0))
}

// soon returns a context that has the tests' default timeout.
func soon(t *testing.T) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	t.Cleanup(cancel)
	return ctx
}

// hold sleeps for d, for example to let a fault take effect.
func hold(t *testing.T, d time.Duration) {
	t.Helper()
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-t.Context().Done():
		t.Fatal(t.Context().Err())
	}
}
