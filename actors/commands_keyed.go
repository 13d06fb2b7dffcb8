package actors

import (
	"slices"
	"strings"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/op"
)

// mayHaveKeys reports whether a batch may contain writes with idempotency keys. A session does not
// number such writes.
func mayHaveKeys(b *op.Commands) bool {
	return !b.Numbered() && slices.ContainsFunc(b.Methods, func(m *handles.Method) bool { return m.Write })
}

// hashCommands sets c.hashes to the hash of each request in the call's batch. The hash is zero
// unless the command is a valid write with an idempotency key. Hashing may run the user's code, so
// it is done before the batch is submitted to the shard, as it is for a single operation.
func (r *Runtime) hashCommands(c *call, cache *methodCache) {
	for i, request := range c.commands.Requests {
		c.hashes = append(c.hashes, r.hashCommand(cache.of(r, c.commands.Method(i)), request))
	}
}

// hashCommand returns the hash of a request, or zero if hashing fails or panics. The command then
// runs as an operation, which reports the failure.
func (r *Runtime) hashCommand(m *methodMessages, request []byte) kind.Hash {
	defer func() { _ = recover() }()
	index, _ := m.decode(r, request)
	if index < 0 || !m.method.Write {
		return kind.Hash{}
	}
	if id := m.request.IdempotencyKey(); id == "" || checkIdempotencyKey(id) != nil {
		return kind.Hash{}
	}
	hash, err := r.hash(&Operation{Method: m.method.Procedure, Command: m.request.Message}, index)
	if err != nil {
		return kind.Hash{}
	}
	return hash
}

// identifyByNumber tells the turn that its command is identified by a write number, not by an
// idempotency key.
func (s *shard) identifyByNumber(r *batchRun, number uint64) {
	if r.id != "" {
		r.id, s.turnArg.Identity = "", kind.Identity{}
	}
	s.turnArg.Identity.Number = number << 1
}

// identifyByKey tells the turn that its command is identified by the idempotency key id. It
// returns false if the command must run as a separate operation, for example because it may be a
// retry.
func (s *shard) identifyByKey(r *batchRun, g *grain, id string) bool {
	if hashes := r.call.hashes; len(hashes) == 0 || hashes[r.next] == (kind.Hash{}) || !s.dedup.acceptsCommand(g, id) {
		return false
	}
	r.id = strings.Clone(id) // id aliases the request
	s.turnArg.Identity = kind.Identity{Of: r.id, Grain: true}
	return true
}

// keepCommand keeps the result of the running command under its idempotency key.
func (s *shard) keepCommand(r *batchRun, g *grain, result *record.Result) error {
	result.Hash, result.User = r.call.hashes[r.next], r.commands.Info.UserName()
	return s.dedup.keepNew(g, r.id, result)
}
