package grains

import (
	"unsafe"
	"weak"

	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/values/plan"
)

// A request with an idempotency key is decoded for its hash, before its turn. This file passes that value on.

// minDecodedBytes is the size of the smallest request that is worth passing on.
const minDecodedBytes = 512

// decodedRequest is a kind.Request. Only one run of the handler gets the value, because that run may change it.
// Any other run decodes the request again.
type decodedRequest struct {
	of *method // nil once the value has been taken
	// value is weak, because the memory budget counts only the encoded request of a call that waits.
	value    weak.Pointer[byte]
	complete bool // see coder.decodeRequest
}

// decodeForTurn decodes the request of a call by the rules of accept. It returns nil if the request is small or invalid,
// or if hashing it would call a marshaler, which could change it.
func (m *method) decodeForTurn(q *command) (unsafe.Pointer, kind.Request) {
	if len(q.GetRequest()) < minDecodedBytes || m.request.plan.CallsMarshalers() {
		return nil, nil
	}
	as, err := m.request.form(q.GetEncoding())
	if err != nil {
		return nil, nil
	}
	in := m.request.empty()
	complete, err := m.request.decodeRequest(q.GetRequest(), in, as, rulesOf(q, plan.Exact))
	if err != nil {
		return nil, nil
	}
	return in, &decodedRequest{of: m, value: weak.Make((*byte)(in)), complete: complete}
}

// takeDecoded is like take, if the turn comes with a decoded request. Otherwise the address and the error are nil.
func (m *method) takeDecoded(s *state, t *kind.Turn, q *command) (unsafe.Pointer, error) {
	d, ok := t.Request.(*decodedRequest)
	if !ok || d.of != m || t.Message {
		return nil, nil
	}
	in := unsafe.Pointer(d.value.Value())
	d.of = nil
	if in == nil || d.complete || q.GetStrict() {
		return in, nil
	}
	return in, m.checkCall(q, s.sharedState.dropped)
}
