package actors

import (
	"slices"

	"github.com/quern-io/quern/internal/kind"
)

// hashCommands sets b.hashes to the hash of each request, by place. The hash is zero unless the
// command is a valid write with an idempotency key. Hashing may run the user's code, so it is done
// outside the shards, as it is for a single operation.
func (b *commandBatch) hashCommands() {
	r := b.rt.takeRunner()
	b.hashes = slices.Grow(b.hashes, len(b.list))[:len(b.list)]
	clear(b.hashes)
	for _, place := range b.places {
		if cmd := &b.list[place]; cmd.Method.Write && cmd.Session == nil {
			b.hashes[place] = b.rt.hashCommand(r.messages.of(b.rt, cmd.Method), cmd.Request)
		}
	}
	b.rt.pools.runners.Put(r)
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
