package wire

import (
	"testing"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/cause/tag"
)

func TestTagsPassBetweenNodes(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]tag.Set{"any words": tag.Blocked, "the card was blocked by an operator": 0} {
		sent := want.On(failure.New(failure.Denied, "%s", text))
		unary, _ := FromStatus(Status(sent))
		for _, got := range []*failure.Error{failureOf(streamError(sent)), unary} {
			if tag.Of(got) != want || got.Details() != nil {
				t.Errorf("%s: got the tags %b and the details %v", text, tag.Of(got), got.Details())
			}
		}
	}
}
