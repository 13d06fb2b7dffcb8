package failure_test

import (
	"errors"
	"fmt"
	"testing"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/hidden"
)

func TestRefusalIsFound(t *testing.T) {
	t.Parallel()
	const closed, other = failure.Refusal("CLOSED"), failure.Refusal("OTHER")
	for name, err := range map[string]error{
		"bare":     closed,
		"message":  closed.Refuse("since %d", 7),
		"details":  closed.Refuse("").With("a", "1"),
		"restored": hidden.Of[failure.Error]().Restore(closed, "text", map[string]string{"a": "1"}),
		"wrapped":  fmt.Errorf("asking: %w", closed.Refuse("")),
	} {
		if !errors.Is(err, closed) || errors.Is(err, other) {
			t.Errorf("%s: %v is not found as what it is", name, err)
		}
	}
	if err := closed.Refuse("x"); !errors.Is(err, failure.Refused) || err.Outcome() != failure.NotDone {
		t.Errorf("a refusal is %v and %v", err.Reason, err.Outcome())
	}
}

func TestDetailsAreCopied(t *testing.T) {
	t.Parallel()
	first := failure.Refusal("NO_FUNDS").Refuse("poor").With("missing", "5")
	second := first.With("missing", "6\xff").With("limit", "1")
	if first.Details()["missing"] != "5" || len(first.Details()) != 1 {
		t.Errorf("the first refusal has become %v", first.Details())
	}
	if got := second.Details(); got["missing"] != "6\uFFFD" || got["limit"] != "1" {
		t.Errorf("the second refusal has %v", got)
	}
	plain := failure.New(failure.Limit, "much")
	if plain.With("a", "b") != plain || plain.Details() != nil || plain.Refusal() != "" {
		t.Error("With added a detail to an error that is not a refusal")
	}
}
