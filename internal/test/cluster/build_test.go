//go:build system || long

package cluster

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/quern-io/quern/internal/test/rig/nodeproc"
	"github.com/quern-io/quern/internal/test/rig/tier"
)

// lastRelease is the commit of the last release. The tests build programs from it, and so need a clone with its history.
const lastRelease = "e3bd0fdb"

// These are the file names of the programs that build creates.
const (
	releasedClient = "exact-" + lastRelease
	presentClient  = "exact"
	releasedBank   = "bank-" + lastRelease
	presentBank    = "bank"
)

const testdata = "internal/test/cluster/testdata"

// programs lists the programs, other than quern itself, that the tests start.
var programs = []struct {
	name, source string
	release      string // empty for the current code
	tests        []string
}{
	{releasedClient, testdata + "/exact", lastRelease, []string{"TestReleased"}},
	{presentClient, testdata + "/exact", "", []string{"TestReleased"}},
	{releasedBank, testdata + "/bank", lastRelease, []string{"TestReleased", "TestRollingUpgrade", "TestUpgradeDuringFlood", "TestPagesAfterTheLastRelease", "TestManyMixedNodes", "TestSlowDiskInUpgrade"}},
	{presentBank, testdata + "/bank", "", []string{"TestReleased", "TestRollingUpgrade", "TestUpgradeDuringFlood", "TestPagesAfterTheLastRelease", "TestSecuringARunningCluster", "TestManyMixedNodes", "TestSeveralServers", "TestFailoverOfOneServer", "TestBackupOfSeveralServers"}},
}

// build builds the programs that the selected tests need. The builds run before all tests,
// because compiling would distort the tests' time measurements. If the tests have the race detector,
// so do the programs.
func build(folder string) (err error) {
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Minute)
	defer cancel()
	built = folder
	if !tier.Long {
		return nil // the test binary is also the node
	}
	if binary = os.Getenv(binaryEnv); binary == "" {
		if binary, err = nodeproc.Build(ctx, folder, true); err != nil {
			return err
		}
	}
	if shifted = os.Getenv(shiftedEnv); shifted == "" && (selected("TestBadDays") || selected("TestClocksApart")) {
		if shifted, err = nodeproc.Build(ctx, filepath.Join(folder, "shifted"), true, "shiftedclock"); err != nil {
			return err
		}
	}
	for _, p := range programs {
		if !slices.ContainsFunc(p.tests, selected) {
			continue
		}
		if err := buildProgram(ctx, p.name, p.source, p.release); err != nil {
			return err
		}
	}
	return nil
}

// buildProgram builds one of the [programs].
func buildProgram(ctx context.Context, name, source, release string) error {
	const script = `set -e
if [ -n "$1" ]; then tree=$(scripts/tree.sh "$1" ` + testdata + `); cd "$tree"; fi
go build -buildvcs=false -race="$4" -o "$2" "./$3"`
	cmd := exec.CommandContext(ctx, "sh", "-c", script, "sh", release, filepath.Join(built, name), source, strconv.FormatBool(tier.Race))
	cmd.Dir = filepath.Join("..", "..", "..")
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("build %s: %w\n%s", name, err, out)
	}
	return nil
}

// selected reports whether a top-level test might run, given the flags -run, -skip and -bench.
func selected(test string) bool {
	if bench := flag.Lookup("test.bench").Value.String(); bench != "" {
		name, tests, _ := strings.Cut(bench, "/")
		if matches(name, "BenchmarkLimits") && matches(tests, test) {
			return true
		}
	}
	if skip := flag.Lookup("test.skip").Value.String(); skip != "" && matches(skip, test) {
		return false
	}
	// In a pattern such as "A/b|C", an alternative after the slash names another top-level test.
	run, subtests, _ := strings.Cut(flag.Lookup("test.run").Value.String(), "/")
	return matches(run, test) || strings.Contains(subtests, "|")
}

func matches(pattern, name string) bool {
	ok, err := regexp.MatchString(pattern, name)
	return ok && err == nil
}
