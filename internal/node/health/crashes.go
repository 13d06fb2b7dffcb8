package health

import (
	"fmt"
	"slices"
	"strings"

	"github.com/quern-io/quern/internal/observe/problem"
)

// namedSuspects is the number of suspects that get a finding of their own.
const namedSuspects = 5

// findCrashes names the calls that have crashed nodes, and the handlers that may have.
func (f *Facts) findCrashes(found *findings) {
	for _, c := range f.Crashes.Refused {
		crashing := found.add(problem.CallCrashes, "a call of %s on %s/%s crashes the node, and is refused", c.Method, c.Kind, c.Key)
		crashing.Remedy = c.Remedy()
		crashing.Kind, crashing.Key = c.Kind, c.Key
	}
	var others []string
	for i, s := range f.Crashes.Suspects {
		if i >= namedSuspects {
			others = append(others, s.Method)
			continue
		}
		when := fmt.Sprintf("%d processes were lost", s.Lost)
		if s.Lost == 1 {
			when = "the node's previous process ended"
		}
		advice := problem.CrashSuspect.Remedy
		if !s.RetryAt.IsZero() {
			advice += " " + s.DelayRemedy()
			when += ", and waits until " + s.RetryAt.UTC().Format("15:04:05 UTC")
		}
		suspect := found.add(problem.CrashSuspect, "%s on %s/%s is a suspect: it was running when %s", s.Method, s.Kind, s.Key, when)
		suspect.Remedy = advice
		suspect.Kind, suspect.Key = s.Kind, s.Key
	}
	if n := len(others); n > 0 {
		slices.Sort(others)
		found.add(problem.CrashSuspect, "further suspects: %d, in %s", n, firstOf(slices.Compact(others), namedSuspects))
	}
	if f.Crashes.Loops > 0 {
		found.add(problem.CrashLoop, "nodes keep crashing: shards have lost their owners %d times within an hour", f.Crashes.Losses)
	}
}

// firstOf lists at most n names, and says how many it has left out.
func firstOf(names []string, n int) string {
	if len(names) <= n {
		return strings.Join(names, ", ")
	}
	return fmt.Sprintf("%s, and %d more", strings.Join(names[:n], ", "), len(names)-n)
}
