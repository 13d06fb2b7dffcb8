package health

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/internal/observe/problem"
)

// hangFindings names the handlers that do not return.
func hangFindings(hangs []actors.Hang) (found findings) {
	for _, h := range hangs {
		what := fmt.Sprintf("%s did not return on %s, most recently at %s; abandoned runs: %d, of which %d are still running",
			h.Handler, strings.Join(h.Keys, ", "), h.Last.UTC().Format("15:04 UTC"), h.Hangs, h.Running)
		if h.Spins {
			what += " and use processors"
		}
		if h.Refused {
			what += "; the node rejects the method for all keys"
		}
		one := found.add(problem.HandlerHangs, "%s", what)
		one.Urgent = h.Recent || h.Spins || h.Refused
		if h.Recent && h.Declared() {
			one.Remedy += fmt.Sprintf(` Until then, "quern grain block %s" stops the method, or only for one grain if you add the key.`, h.Handler)
		}
		if h.Running > 0 {
			one.Remedy += " Only a restart of the node ends the abandoned runs."
		}
		if len(h.Keys) == 1 {
			one.Kind, one.Key = h.Kind, h.Keys[0]
		}
	}
	return found
}

// namedBlocks is the most blocks that a node names.
const namedBlocks = 3

// blockFindings reminds operators of their blocks.
func blockFindings(blocks []actors.Block) (found findings) {
	if len(blocks) == 0 {
		return nil
	}
	names := make([]string, len(blocks))
	for i, b := range blocks {
		names[i] = fmt.Sprintf("%s/%s on %s", b.Kind, cmp.Or(b.Method, "*"), cmp.Or(b.Key, "all keys"))
	}
	slices.Sort(names)
	found.add(problem.GrainsBlocked, "an operator has blocked %s: calls fail with DENIED, and messages wait", firstOf(names, namedBlocks))
	return found
}

// findUnknownBlocks reports the shards whose record of blocks is damaged.
func (f *Facts) findUnknownBlocks(found *findings) {
	if len(f.UnknownBlocks) == 0 {
		return
	}
	shards := strings.Fields(strings.Trim(fmt.Sprint(f.UnknownBlocks), "[]"))
	found.add(problem.BlocksDamaged, "these shards refuse all handlers and writes, because their record of blocks is damaged: %s", firstOf(shards, namedBlocks))
}
