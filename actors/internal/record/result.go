package record

import (
	"unicode/utf8"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/cause/tag"
	"github.com/quern-io/quern/internal/kind"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
)

// Result is the outcome of an operation that is kept under an idempotency key. A Result is stored
// as a OnceRecord.
type Result struct {
	// At is the time of the operation in Unix milliseconds.
	At int64
	// Hash identifies the request, so that a different request under the same key is detected.
	Hash kind.Hash
	// KeptFor names the message whose handler made the call, or is empty. The result is kept
	// for as long as that message is waiting.
	KeptFor string
	// User is the user who made the call, or empty.
	User string
	// Tokens is nil if the operation had no fencing token, or if its tokens are unknown.
	Tokens Tokens
	// Reply is the encoded reply. Reply is used only if Refusal is nil.
	Reply   []byte
	Refusal *failure.Error
}

// The fields of OnceRecord that are read or written by hand.
const (
	resultAt      = 1
	resultHash    = 2
	resultReply   = 3
	resultRefusal = 4
	resultExact   = 5
	resultKeptFor = 6
	resultUser    = 7
	resultBoundAt = 8
	resultShared  = 9
)

// Encode returns the result's record.
func (r *Result) Encode() ([]byte, error) {
	if r.Refusal == nil && r.KeptFor == "" && r.Tokens == nil {
		return r.encodeReply(), nil
	}
	m := &storev1.OnceRecord{AtMs: r.At, KeptFor: r.KeptFor, User: r.User, RequestHash: r.Hash.Released, ExactHash: r.Hash.Exact}
	for _, t := range r.Tokens {
		m.Tokens = append(m.Tokens, &storev1.GuardMark{Lock: t.Lock, Token: t.Token})
	}
	if r.Refusal != nil {
		m.Answer = &storev1.OnceRecord_Refusal{Refusal: &storev1.Refusal{
			Reason: r.Refusal.Reason.String(), Message: r.Refusal.Message,
			Name: string(r.Refusal.Refusal()), Details: tag.Details(r.Refusal),
		}}
	} else {
		m.Answer = &storev1.OnceRecord_Reply{Reply: r.Reply}
	}
	return proto.Marshal(m)
}

// encodeReply is the fast path of Encode for the most common result.
func (r *Result) encodeReply() []byte {
	const fixedBytes = 32 // the size of everything but the reply and the user, for a time of this era
	b := appendUint(make([]byte, 0, fixedBytes+len(r.Reply)+len(r.User)), resultAt, uint64(r.At))
	b = protowire.AppendFixed64(protowire.AppendTag(b, resultHash, protowire.Fixed64Type), r.Hash.Released)
	if r.Hash.Exact != 0 {
		b = protowire.AppendFixed64(protowire.AppendTag(b, resultExact, protowire.Fixed64Type), r.Hash.Exact)
	}
	if r.User != "" {
		b = appendString(b, resultUser, r.User)
	}
	return protowire.AppendBytes(protowire.AppendTag(b, resultReply, protowire.BytesType), r.Reply)
}

// ResultAge returns the field At of an encoded result or binding, limited to the range from 1 to
// [kind.MaxDue], and reports whether it has a KeptFor. It returns 0 if b is malformed. It does not
// allocate.
func ResultAge(b []byte) (at int64, kept bool) {
	for len(b) > 0 {
		field, form, n := protowire.ConsumeField(b)
		switch {
		case n < 0:
			return 0, false
		case (field == resultAt || field == resultBoundAt) && form == protowire.VarintType:
			v, _ := protowire.ConsumeVarint(b[tagBytes:n])
			at = int64(v)
		case field == resultKeptFor:
			kept = true
		}
		b = b[n:]
	}
	return min(max(at, 1), kind.MaxDue), kept
}

// Binding reserves an idempotency key that has no result yet. A Binding is stored as a OnceRecord,
// which [DecodeResult] takes for a result that expired long ago.
type Binding struct {
	// At is the time from which the retention period counts, in Unix milliseconds.
	At   int64
	User string
	// SharedHash, if not 0, is the released hash of a request that other users may repeat.
	SharedHash uint64
}

// Encode returns the binding's record.
func (b Binding) Encode() []byte {
	out := appendUint(nil, resultAt, 1)
	out = appendString(out, resultUser, b.User)
	out = appendUint(out, resultBoundAt, uint64(b.At))
	return protowire.AppendFixed64(protowire.AppendTag(out, resultShared, protowire.Fixed64Type), b.SharedHash)
}

// DecodeBinding decodes the record of a binding. It returns the zero Binding for any other record.
func DecodeBinding(b []byte) Binding {
	var m storev1.OnceRecord
	if proto.Unmarshal(b, &m) != nil || m.GetBoundAtMs() == 0 {
		return Binding{}
	}
	return Binding{At: m.GetBoundAtMs(), User: m.GetUser(), SharedHash: m.GetSharedHash()}
}

// DecodeResult decodes the record of a result.
func DecodeResult(b []byte) (Result, error) {
	var m storev1.OnceRecord
	if err := proto.Unmarshal(b, &m); err != nil {
		return Result{}, err
	}
	r := Result{At: m.GetAtMs(), KeptFor: m.GetKeptFor(), User: m.GetUser(), Reply: m.GetReply()}
	r.Hash = kind.Hash{Released: m.GetRequestHash(), Exact: m.GetExactHash()}
	for _, t := range m.GetTokens() {
		r.Tokens = append(r.Tokens, handles.Guard{Lock: t.GetLock(), Token: t.GetToken()})
	}
	if refusal := m.GetRefusal(); refusal != nil {
		r.Refusal = RefusalOf(refusal)
	}
	return r, nil
}

// MaxIdempotencyKeyBytes is the maximum length of an idempotency key.
const MaxIdempotencyKeyBytes = 128

// CheckIdempotencyKey returns INVALID_FIELD if no result can be stored under an idempotency key.
func CheckIdempotencyKey(id string) error {
	switch {
	case len(id) > MaxIdempotencyKeyBytes:
		return failure.New(failure.InvalidField, "idempotency key too long: %d bytes, limit %d", len(id), MaxIdempotencyKeyBytes)
	case !utf8.ValidString(id):
		return failure.New(failure.InvalidField, "the idempotency key is not valid UTF-8")
	default:
		return nil
	}
}
