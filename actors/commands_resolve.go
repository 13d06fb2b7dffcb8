package actors

import (
	"unsafe"

	"github.com/quern-io/quern/actors/internal/index"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/internal/codec"
	"github.com/quern-io/quern/internal/kind"
)

// A pass resolves all commands in one loop before it enters a shard, so that the turns deal with no
// names, and their code fits in the processor's instruction cache.
//
// A request runs in its batch only if its fields are in order and batches know all of them. Any other
// field, such as a guard, may call for a rule that batches lack, and a second key would be the one
// against which the caller's rights were checked.

// boundCall is a resolved command. Its strings and bytes alias the request.
type boundCall struct {
	method  *boundMethod // nil if the command must run as a single operation
	key     string       // may be invalid, but then no such grain is resident
	keyHash uint64       // see index.Hash
	body    []byte       // the request that the method's kind.Bound takes
	id      string       // the idempotency key, or ""
	hash    kind.Hash    // the hash of the request, if there is an idempotency key
}

// resolve fills in b.calls, which must be zero.
func (b *commandBatch) resolve(r *commandRunner) {
	var p *procedure
	for i, place := range b.places {
		cmd, c := &b.list[place], &b.calls[i]
		if p == nil || p.Method != cmd.Method {
			p = r.procedure(b.rt, cmd.Method)
		}
		m := c.parse(p, cmd.Request)
		if m != nil && (c.id == "" || (p.Write && cmd.Session == nil && c.identify(m, cmd.Request))) {
			c.method, c.keyHash = m, index.Hash(c.key)
		}
	}
}

// parse splits a request into the fields of c, and returns its method, or nil.
func (c *boundCall) parse(p *procedure, request []byte) *boundMethod {
	f := codec.FieldsOf(request)
	if !f.At(1, codec.Bytes) {
		return nil
	}
	c.key = view(f.Bytes())
	if p.keyed && f.At(2, codec.Bytes) {
		c.id = view(f.Bytes())
	}
	if m := p.builtIn; m != nil {
		c.body = f.Rest()
		if m.code != m.messages { // the kind checks the fields itself
			return m
		}
		c.body = request
		if p.hasOnlyArguments(f) {
			return m
		}
		return nil
	}
	// The fields kind and method of a GrainCommand are usually those of the previous command.
	var names string
	same := p.last != nil && f.Skip(p.last.names)
	if same {
		names = p.last.names
	} else {
		names = view(f.Rest())
		if !f.At(3, codec.Bytes) || f.Bytes() == nil || !f.At(4, codec.Bytes) || f.Bytes() == nil {
			return nil
		}
		names = names[:len(names)-len(f.Rest())]
	}
	if f.At(5, codec.Bytes) {
		c.body = f.Bytes()
	}
	if options := view(f.Rest()); !same || options != p.last.options {
		p.last = p.find(names, options)
	}
	return p.last
}

// view returns b as a string without copying it.
func view(b []byte) string { return *(*string)(unsafe.Pointer(&b)) }

// hasOnlyArguments reports whether the remaining fields of a request concern only the handler.
func (p *procedure) hasOnlyArguments(f codec.Fields) bool {
	for _, number := range p.arguments {
		if f.At(number, codec.Varint) {
			f.Varint()
		} else if f.At(number, codec.Bytes) && len(f.Bytes()) > 0 && number == p.wait {
			return false
		}
	}
	return f.Done()
}

// identify checks the idempotency key and hashes the request, which may run the user's code. If that
// fails or panics, identify returns false, and the single operation reports the failure.
func (c *boundCall) identify(m *boundMethod, request []byte) bool {
	defer func() { _ = recover() }()
	if m.messages.command != nil {
		request = c.body
	}
	if record.CheckIdempotencyKey(c.id) != nil || !m.messages.read(request) {
		return false
	}
	var err error
	c.hash, err = m.of.rt.hash(&Operation{Method: m.of.Procedure, Command: m.messages.request.Message}, m.kind, nil)
	return err == nil
}
