package record_test

import (
	"testing"

	"github.com/quern-io/quern/actors/internal/record"
)

func TestDescribe(t *testing.T) {
	t.Parallel()
	for want, key := range map[string][]byte{
		`the state of "cart/a"`:    record.AppendStateKey(nil, "cart", "a"),
		`a message of "cart/a"`:    record.AppendMailKey(nil, "cart", "a", 7),
		`a timer of "cart/a"`:      record.AppendTimerKey(nil, 1, record.TableMail, "cart", "a"),
		`the internal record "sx"`: []byte("sx"),
		"the first record":         nil,
	} {
		if got := record.Describe(key); got != want {
			t.Errorf("%q: got %s, want %s", key, got, want)
		}
	}
}
