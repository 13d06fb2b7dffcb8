package access

import (
	"unsafe"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/quern-io/quern/failure"
)

// These are the protobuf tags of the request fields that determine the required rights. A test
// checks the tags against the protocol.
const (
	keyTag   = 1<<3 | byte(protowire.BytesType)
	guardTag = 3<<3 | byte(protowire.BytesType)
)

// CheckEncoded is like Check, but takes an encoded request. CheckEncoded handles only requests
// whose key alone determines the required right. For any other request, the result named checked
// is false, and the caller must decode the request and call Check. CheckEncoded exists for
// batches, which would lose a tenth of their throughput if each request were decoded twice.
func (c *Control) CheckEncoded(who *Caller, n *Need, request []byte) (refused *failure.Error, checked bool) {
	if n == nil || n.built == 0 {
		return nil, false
	}
	key, alone := keyOf(request)
	if !alone {
		return nil, false
	}
	s := c.identify(who)
	if s.refusal == nil && s.user.hasKey(n, unsafe.String(unsafe.SliceData(key), len(key))) { //nolint:gosec // the string is not retained
		return nil, true
	}
	return c.refuse(s, right{verb: n.verb, kind: n.kind, key: string(key)}, s.refusal), true
}

// keyOf returns the key of an encoded request. keyOf returns false if the request has a guard, or
// uses an encoding that this fast path does not handle.
func keyOf(b []byte) (key []byte, alone bool) {
	for len(b) > 0 {
		tag := b[0]
		if tag >= 1<<7 || tag == guardTag || len(b) < 2 {
			return nil, false
		}
		switch protowire.Type(tag & 7) {
		case protowire.BytesType:
			end := 2 + int(b[1])
			if b[1] >= 1<<7 || end > len(b) {
				return nil, false
			}
			if tag == keyTag {
				key = b[2:end]
			}
			b = b[end:]
		case protowire.VarintType:
			n := 1
			for b[n] >= 1<<7 {
				n++
				if n == len(b) || n > 10 {
					return nil, false
				}
			}
			b = b[n+1:]
		default:
			return nil, false
		}
	}
	return key, true
}
