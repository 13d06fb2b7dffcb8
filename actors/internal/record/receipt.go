package record

import (
	"crypto/sha256"
	"encoding/hex"
	"strconv"
	"strings"

	"github.com/quern-io/quern/failure"
)

// Receipt tells a grain that the home of a transaction stores a result with some of the grain's data. It is
// stored among the grain's own results, in the form of a refusal. So it expires and is exported like a
// result, also by a release that knows no receipts.
type Receipt struct {
	Home, IdempotencyKey string
	// Hash is the released hash of the transaction's request.
	Hash uint64
}

const (
	receiptPrefix  = "$transaction:"
	receiptRefusal = failure.Refusal("TRANSACTION_RECEIPT")
)

// ID returns the idempotency key under which the receipt is stored. Different transactions with one
// idempotency key get different receipts, because the grain cannot tell whose result the home will store.
func (r Receipt) ID() string {
	sum := sha256.Sum256([]byte(strconv.FormatUint(r.Hash, 16) + strconv.Quote(r.Home) + r.IdempotencyKey))
	return receiptPrefix + hex.EncodeToString(sum[:16])
}

// Refusal returns the stored form of the receipt.
func (r Receipt) Refusal() *failure.Error {
	return receiptRefusal.Restore("", map[string]string{"home": r.Home, "key": r.IdempotencyKey, "hash": strconv.FormatUint(r.Hash, 16)})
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
	details := result.Refusal.Details()
	hash, err := strconv.ParseUint(details["hash"], 16, 64)
	r := &Receipt{Home: details["home"], IdempotencyKey: details["key"], Hash: hash}
	if err != nil || r.ID() != id {
		return nil
	}
	return r
}
