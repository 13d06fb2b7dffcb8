package record

import (
	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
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
	// Reply is the encoded reply. Reply is used only if Refusal is nil.
	Reply   []byte
	Refusal *failure.Error
}

// Bytes returns the size of the reply or refusal, which counts toward a grain's limit.
func (r *Result) Bytes() int {
	if r.Refusal != nil {
		return RefusalBytes(r.Refusal)
	}
	return len(r.Reply)
}

// Encode returns the result's record.
func (r *Result) Encode() ([]byte, error) {
	m := &storev1.OnceRecord{AtMs: r.At, KeptFor: r.KeptFor, RequestHash: r.Hash.Released, ExactHash: r.Hash.Exact}
	if r.Refusal != nil {
		m.Answer = &storev1.OnceRecord_Refusal{Refusal: &storev1.Refusal{
			Reason: r.Refusal.Reason.String(), Message: r.Refusal.Message,
			Name: string(r.Refusal.Refusal()), Details: r.Refusal.Details(),
		}}
	} else {
		m.Answer = &storev1.OnceRecord_Reply{Reply: r.Reply}
	}
	return proto.Marshal(m)
}

// DecodeResult decodes the record of a result.
func DecodeResult(b []byte) (Result, error) {
	var m storev1.OnceRecord
	if err := proto.Unmarshal(b, &m); err != nil {
		return Result{}, err
	}
	r := Result{At: m.GetAtMs(), KeptFor: m.GetKeptFor(), Reply: m.GetReply()}
	r.Hash = kind.Hash{Released: m.GetRequestHash(), Exact: m.GetExactHash()}
	if refusal := m.GetRefusal(); refusal != nil {
		r.Refusal = RefusalOf(refusal)
	}
	return r, nil
}
