package record

import (
	"testing"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/cause/tag"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
)

func TestStoredFailureBeginsWithItsReason(t *testing.T) {
	t.Parallel()
	for reason, want := range map[failure.Reason]string{failure.UnknownKind: "UNKNOWN_KIND: DENIED: x", failure.UnknownMethod: "UNKNOWN_METHOD: DENIED: x"} {
		m := &storev1.MessageRecord{Failure: FailureText(failure.New(reason, "DENIED: x"))}
		if m.GetFailure() != want || !FailedWith(m, reason) || FailedWith(m, failure.Denied) {
			t.Errorf("got %q, want %q with only its first reason", m.GetFailure(), want)
		}
	}
}

func TestStoredErrorKeepsItsTags(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]tag.Set{"any words": tag.Blocked, "the card was blocked by an operator": 0} {
		stored := StoredRefusal(KeptRefusal(want.On(failure.New(failure.Denied, "%s", text))))
		if got := tag.Of(RefusalOf(stored)); got != want {
			t.Errorf("%s: got %b, want %b", text, got, want)
		}
	}
}
