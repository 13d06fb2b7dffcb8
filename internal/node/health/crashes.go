package health

import (
	"fmt"
	"strings"
)

// namedMethods is the most methods that the finding of a crash loop names.
const namedMethods = 5

// findCrashes names the calls that have crashed nodes, and reports the crashes that no conviction has ended.
func (f *Facts) findCrashes(found *findings) {
	for _, c := range f.CrashingCalls {
		crashing := found.add(true, "QuernCallCrashes", c.Remedy(), "a call of %s on %s/%s crashes the node, and is refused", c.Method, c.Kind, c.Key)
		crashing.Kind, crashing.Key = c.Kind, c.Key
	}
	loop := f.CrashLoop
	if loop.Shards == 0 {
		return
	}
	what := fmt.Sprintf("nodes keep crashing: shards have lost their owners %d times in a row", loop.Losses)
	if len(loop.Methods) > 0 {
		what += "; handlers that were running then: " + firstOf(loop.Methods, namedMethods)
	}
	found.add(true, "QuernCrashLoop", loop.Remedy()+" This report ends ten minutes after the last crash.", "%s", what)
}

// firstOf lists at most n names, and says how many it has left out.
func firstOf(names []string, n int) string {
	if len(names) <= n {
		return strings.Join(names, ", ")
	}
	return fmt.Sprintf("%s, and %d more", strings.Join(names[:n], ", "), len(names)-n)
}
