package wire

import (
	"testing"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/cause/tag"
)

func TestTagsPassBetweenNodes(t *testing.T) {
	t.Parallel()
	got := failureOf(streamError(tag.Blocked.On(failure.New(failure.Denied, "any words"))))
	if tag.Of(got) != tag.Blocked || got.Details() != nil {
		t.Errorf("got the tags %b and the details %v", tag.Of(got), got.Details())
	}
}
