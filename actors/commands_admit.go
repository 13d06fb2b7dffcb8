package actors

import (
	"strings"

	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/op"
)

// admitCommand decides whether a command may run in its batch. It admits only requests and grains
// that are known to need no further rule of shard.turn; see commands_resolve.go and readyFlags.
//
// If the command may run, admitCommand describes it to s.turnArg. It returns the grain, and the
// session or the idempotency key, if any, that keeps the result. Otherwise g is nil.
func (r *commandRunner) admitCommand(s *shard, cmd *op.Command, c *boundCall) (g, client *grain, id string) {
	b := r.slice.batch
	if c.method == nil || b.replyBytes.Load() > batchReplies || s.rt.overload.Costly(c.method.kind) {
		return nil, nil, ""
	}
	allowed := readyFlags
	if !cmd.Method.Write {
		allowed |= busy
	}
	g = s.residents.ofKind(c.method.kind).grains.Find(c.key, c.keyHash)
	if g == nil || g.is(^allowed) {
		return nil, nil, ""
	}
	if due := g.state.Due(); due != 0 && due <= s.now() { // the state must expire first
		return nil, nil, ""
	}
	if g.is(keeps) && s.gate.full() { // each command can add megabytes to the commit
		return nil, nil, ""
	}
	if !g.is(touched) { // avoid a needless write, which would invalidate the cache line on other processors
		g.set(touched)
	}
	s.turnArg.ReadOnly, s.turnArg.Info = !cmd.Method.Write, cmd.Info

	// The command must be known not to be a retry.
	switch id = c.id; {
	case id != "":
		if s.dedup.acceptsCommand(g, id) && s.rt.mayStore(c.method.replyVersion) == nil {
			id = strings.Clone(id) // it aliases the request
			s.turnArg.Identity = kind.Identity{Of: id, Grain: true}
			if g.kind.detaches {
				s.turnArg.Info = cmd.Info.Observable()
			}
			return g, nil, id
		}
	case cmd.Session != nil:
		client = s.sessions.findForCommand(cmd)
		if client == nil {
			r.leaveRest() // so that a later read does not overtake the first write of every session
		} else if client.session().Default.Accepts(cmd.Number) {
			s.turnArg.Identity = kind.Identity{Of: cmd.Session.ID, Number: cmd.Number << 1}
			return g, client, ""
		}
	default:
		s.turnArg.Identity = kind.Identity{}
		return g, nil, ""
	}
	return nil, nil, ""
}
