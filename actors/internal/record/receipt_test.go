package record_test

import (
	"strings"
	"testing"

	"github.com/quern-io/quern/actors/internal/record"
)

func TestReceiptsRoundTrip(t *testing.T) {
	t.Parallel()
	ids := make(map[string]bool)
	for _, r := range []record.Receipt{
		record.NewReceipt("ab", "c", 1), record.NewReceipt("a", "bc", 1), record.NewReceipt("ab", "c", 0), record.NewReceipt("1:é", "2:", 1<<63),
		record.NewReceipt(strings.Repeat("h", 1000), strings.Repeat("k", record.MaxIdempotencyKeyBytes), 1),
	} {
		if err := record.CheckIdempotencyKey(r.ID); err != nil || ids[r.ID] {
			t.Errorf("%+v: the ID is invalid or not unique: %v", r, err)
		}
		ids[r.ID] = true
		stored := r.Encode(5, "K/1/k")
		result, err := record.DecodeResult(stored)
		if err != nil || result.At != 5 || result.KeptFor != "K/1/k" {
			t.Fatalf("%+v is the result %+v, %v", r, result, err)
		}
		renewed, err := result.Encode()
		if err != nil {
			t.Fatal(err)
		}
		for _, b := range [][]byte{stored, renewed} {
			if got := record.DecodeReceipt(r.ID, b); got == nil || *got != r {
				t.Errorf("got %+v, want %+v", got, r)
			}
		}
	}
}

func TestOtherResultsAreNoReceipts(t *testing.T) {
	t.Parallel()
	r, other := record.NewReceipt("a", "b", 1), record.NewReceipt("a", "c", 1)
	records := map[string][]byte{
		"another receipt":   other.Encode(5, ""),
		"an erased receipt": record.EraseResult(r.Encode(5, "")),
		"a binding":         record.Binding{At: 5, User: "ann"}.Encode(),
		"a damaged record":  {0xff},
	}
	for _, message := range []string{"", "ab", "3:ab", "-1:ab"} {
		result, _ := record.DecodeResult(r.Encode(5, ""))
		result.Refusal.Message = message
		records["the message "+message], _ = result.Encode()
	}
	for name, b := range records {
		if got := record.DecodeReceipt(r.ID, b); got != nil {
			t.Errorf("%s is the receipt %+v", name, got)
		}
	}
}
