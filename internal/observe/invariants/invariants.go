// Package invariants lets code check its own consistency in tests. A normal build skips the checks.
package invariants

import (
	"fmt"
	"os"
	"runtime/debug"
)

// Fail reports a violation and ends the process. A panic would not do, because shards recover.
func Fail(violation string) {
	fmt.Fprintf(os.Stderr, "fatal error: invariant violated: %s\n\n%s", violation, debug.Stack())
	os.Exit(2)
}
