package access

import (
	"testing"

	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

func TestFutureEpochsAreForOperators(t *testing.T) {
	t.Parallel()
	for _, future := range []bool{false, true} {
		if got := new(Control).Restricts(&quernv1.TransferServiceImportRequest{AllowFutureEpoch: future}); got != future {
			t.Errorf("with a future epoch %t, the import is restricted: %t", future, got)
		}
	}
}

func TestScanOfAllKindsNamesARightThatExists(t *testing.T) {
	t.Parallel()
	for _, prefix := range []string{"", "acme/"} {
		if needed, _ := scanItem(&quernv1.MessageServiceListRequest{Prefix: prefix}, 0); needed.String() != "read *" {
			t.Errorf("the prefix %q needs the right %s", prefix, needed)
		}
	}
}
