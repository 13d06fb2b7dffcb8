package actors

import (
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/op"
)

// admitCommand decides whether a command may run in its batch. It admits only requests and grains
// that are known to need no further rule of shard.turn; see hasOnlyBatchFields and readyFlags.
//
// If the command may run, admitCommand describes it to s.turnArg. It returns the grain, and the
// session or the idempotency key, if any, that keeps the result. Otherwise g is nil.
func (r *commandRunner) admitCommand(s *shard, cmd *op.Command, place uint32) (g, client *grain, id string) {
	b, m := r.slice.batch, r.last
	index, key := m.decode(s.rt, cmd.Request)
	if index < 0 || b.replyBytes.Load() > batchReplies {
		return nil, nil, ""
	}
	allowed := readyFlags
	if !m.method.Write {
		allowed |= busy
	}
	g = s.residents.lookup(index, key)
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
	s.turnArg.ReadOnly, s.turnArg.Info = !m.method.Write, cmd.Info

	// The command must be known not to be a retry.
	switch id = m.request.IdempotencyKey(); {
	case id != "":
		if len(b.hashes) > 0 && b.hashes[place] != (kind.Hash{}) && s.dedup.acceptsCommand(g, id) {
			id = strings.Clone(id) // it aliases the request
			s.needsFlush = true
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

// hasOnlyBatchFields reports whether batches know all fields of a request's type. A method with any
// other field never runs in a batch, because the field may call for a rule that batches lack.
func hasOnlyBatchFields(request proto.Message) bool {
	fields := request.ProtoReflect().Descriptor().Fields()
	for i := range fields.Len() {
		switch fields.Get(i).Name() {
		case "key", "kind", "idempotency_key", "guard", "callers", "wait": // checked for each command
		case "method", "request", "encoding", "strict": // for users' kinds
		case "delta", "min", "max", "saturate", "value", "expected", "ttl": // for counters
		case "if_version", "if_absent", "expected_version": // for maps
		case "owner", "shared", "permits", "token", "reason": // for locks
		default:
			return false
		}
	}
	return true
}

// decode decodes a request, and returns the index of its kind, and its key. The index is -1 if the
// request cannot be admitted, whatever the state of the shard.
func (m *methodMessages) decode(r *Runtime, request []byte) (index int, key string) {
	if m.request == nil {
		return -1, ""
	}
	key, ok := m.request.Decode(request)
	if !ok || m.request.Guarded() {
		return -1, ""
	}
	if m.method.Waits && (&handles.Operation{Method: m.method, Request: m.request.Message}).MayWait() {
		return -1, "" // it belongs to the other window of its session, even if it need not wait
	}
	index = m.kind
	if m.named != nil {
		for _, by := range m.request.Callers() {
			if by.GetAttempt() != 0 { // see tasks.checkCallers
				return -1, ""
			}
		}
		index = r.kindOf(m.named.GetKind())
	}
	if index < 0 || r.kinds[index].composer != nil {
		return -1, ""
	}
	return index, key
}
