package record

import (
	"crypto/sha256"
	"encoding/base64"
	"encoding/binary"
	"strconv"
	"strings"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/quern-io/quern/failure"
)

// Receipt tells a grain that the home of a transaction stores a result with some of the grain's data. It is
// stored among the grain's own results, in the form of a refusal. So it expires and is exported like a
// result, also by a release that knows no receipts.
//
// The refusal's message is the length of the home in decimal, a colon, the home, and the idempotency key.
type Receipt struct {
	// ID is the idempotency key under which the receipt is stored. Different transactions with one idempotency
	// key get different receipts, because the grain cannot tell whose result the home will store.
	ID                   string
	Home, IdempotencyKey string
	// Hash is the released hash of the transaction's request.
	Hash uint64
}

const (
	receiptPrefix  = "$txn:"
	receiptRefusal = "RECEIPT"
)

// NewReceipt returns the receipt for the result that a home stores under an idempotency key.
func NewReceipt(home, idempotencyKey string, hash uint64) Receipt {
	r := Receipt{Home: home, IdempotencyKey: idempotencyKey, Hash: hash}
	b := binary.BigEndian.AppendUint64(make([]byte, 0, 128), hash)
	sum := sha256.Sum256(r.appendMessage(b))
	b = append(b[:0], receiptPrefix...)
	r.ID = string(base64.RawURLEncoding.AppendEncode(b, sum[:16]))
	return r
}

func (r *Receipt) appendMessage(b []byte) []byte {
	b = strconv.AppendInt(b, int64(len(r.Home)), 10)
	b = append(b, ':')
	b = append(b, r.Home...)
	return append(b, r.IdempotencyKey...)
}

// Encode returns the receipt's record. The arguments are the fields At and KeptFor of a [Result].
func (r *Receipt) Encode(at int64, keptFor string) []byte {
	refusal := appendString(make([]byte, 0, 128), refusalReason, failure.Refused.String())
	refusal = protowire.AppendTag(refusal, refusalMessage, protowire.BytesType)
	refusal = protowire.AppendBytes(refusal, r.appendMessage(make([]byte, 0, 128)))
	refusal = appendString(refusal, refusalName, receiptRefusal)

	const fixedBytes = 24 // the size of everything else, for a time of this era
	b := appendUint(make([]byte, 0, fixedBytes+len(refusal)+len(keptFor)), resultAt, uint64(at))
	b = protowire.AppendFixed64(protowire.AppendTag(b, resultHash, protowire.Fixed64Type), r.Hash)
	if keptFor != "" {
		b = appendString(b, resultKeptFor, keptFor)
	}
	return protowire.AppendBytes(protowire.AppendTag(b, resultRefusal, protowire.BytesType), refusal)
}

// DecodeReceipt returns the receipt in the record of an idempotency key, or nil if the record is not a receipt.
func DecodeReceipt(id string, stored []byte) *Receipt {
	if !strings.HasPrefix(id, receiptPrefix) {
		return nil
	}
	result, err := DecodeResult(stored)
	if err != nil || result.Refusal == nil || result.Refusal.Refusal() != receiptRefusal {
		return nil
	}
	digits, keys, _ := strings.Cut(result.Refusal.Message, ":")
	homeBytes, err := strconv.Atoi(digits)
	if err != nil || homeBytes < 0 || homeBytes > len(keys) {
		return nil
	}
	r := NewReceipt(keys[:homeBytes], keys[homeBytes:], result.Hash.Released)
	if r.ID != id {
		return nil
	}
	return &r
}
