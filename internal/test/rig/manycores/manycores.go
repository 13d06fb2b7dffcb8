// Package manycores makes a node process commit as it would under a heavy load on many processors, whatever the
// machine and the load are. The node's log shows which of those paths it has taken.
package manycores

import (
	"fmt"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/quern-io/quern/internal/sys/parallel"
	"github.com/quern-io/quern/internal/test/rig/poll"
)

// Force makes this process take the parallel paths at random, and report the first use of each on standard error.
func Force() {
	var reported sync.Map
	parallel.Randomize(true)
	parallel.Observe(func(path parallel.Path) {
		if _, again := reported.LoadOrStore(path, true); !again {
			fmt.Fprintln(os.Stderr, report(os.Getpid(), path))
		}
	})
}

func report(pid int, path parallel.Path) string { return fmt.Sprintf("process %d has %s", pid, path) }

// Await waits until a process that has called [Force] has taken each parallel path of its store. The function stderr
// returns the output so far.
func Await(t *testing.T, store string, pid int, stderr func() string) {
	t.Helper()
	paths := []parallel.Path{parallel.SpreadCollect}
	if store == "postgres" {
		paths = append(paths, parallel.DividedCommit)
	}
	for _, path := range paths {
		line := report(pid, path)
		poll.Within(t, 3*time.Minute, line, func() bool { return strings.Contains(stderr(), line) })
	}
}
