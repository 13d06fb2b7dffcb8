package hangs

import (
	"strings"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/wire/invoke"
)

// Some of a program's code cannot leave the shard: the upgrades, unmarshalers and index functions that run for
// a pass, an import, a slow handler, a subscription or a follower. Once such code has hung, it is confined:
//
//   - It gets only confinedLimit, unless its last run on that grain has needed more but returned in time.
//   - It does not start on a grain on which it still runs, or that is in quarantine.
//   - After each hang, it starts on no grain for confinedPause, so that the shards serve their other calls.

const (
	confinedLimit = 150 * time.Millisecond
	confinedPause = time.Second
)

// Background reports whether h is user code that the runtime runs by itself, such as an upgrade in a migration. That
// excludes declared handlers, and an operator's commands for one grain. The argument says whether h runs for a message.
func (h Handler) Background(message bool) bool {
	return !h.Declared() && (message || h.Method == invoke.GrainFollow || !strings.HasPrefix(h.Method, "$"))
}

// Confine is like [Node.Admit] for code that must run on the shard. The first result is the argument for
// [Watchdog.SetConfined], and is valid even if there is an error.
func (n *Node) Confine(h Handler, key string) (confined bool, err error) {
	contained := n.contained.Load()
	if contained == nil || !(*contained)[h] {
		return false, nil
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	of := n.handlers[h]
	if of == nil {
		return false, nil
	}
	of.confined = true
	q, now := of.grains[key], n.cfg.Now()
	switch {
	case q != nil && (q.abandoned > 0 || now.Before(q.until)):
		reason := failure.Overloaded
		if !h.Declared() { // a pass must go on with the other grains, and an import must not wait
			reason = failure.HandlerFailed
		}
		return true, failure.Wrap(kind.ErrNotAdmitted, reason, "an upgrade, an unmarshaler or an index function did not return for %s/%s", h.Kind, key)
	case n.exhausted(of):
		return true, n.refusal(of, key)
	case now.Sub(of.last) < confinedPause:
		return true, failure.Wrap(kind.ErrNotAdmitted, failure.Overloaded, "%s has just hung on another grain; try again", h).After(confinedPause)
	default:
		return q == nil || !q.returnedInTime, nil
	}
}
