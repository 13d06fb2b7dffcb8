package tag

import (
	"errors"
	"fmt"
	"io"
	"testing"

	"github.com/quern-io/quern/failure"
)

func TestTagsDoNotDependOnWords(t *testing.T) {
	t.Parallel()
	plain := failure.Wrap(io.EOF, failure.Denied, "any words")
	e := StoreRefused.On(Blocked.On(plain))
	for name, c := range map[string]struct{ got, want Set }{
		"original":  {Of(plain), 0},
		"tagged":    {Of(e), Blocked | StoreRefused},
		"decoded":   {Of(Restore(plain, Details(e))), Blocked | StoreRefused},
		"as cause":  {Of(failure.Wrap(e, failure.OutcomeUnknown, "other")), 0},
		"inherited": {Inherited(fmt.Errorf("call: %w", e)), Blocked},
		"wrapped":   {Inherited(failure.Wrap(e, failure.DeadlineExceeded, "other")), Blocked},
		"foreign":   {Inherited(io.EOF), 0},
	} {
		if c.got != c.want {
			t.Errorf("%s: got %b, want %b", name, c.got, c.want)
		}
	}
	if !errors.Is(e, io.EOF) || !errors.Is(Cause(e), io.EOF) || e.Error() != plain.Error() {
		t.Errorf("the tags have changed the error to %v with the cause %v", e, Cause(e))
	}
}

func TestErrorsOfEarlierReleases(t *testing.T) {
	t.Parallel()
	for e, want := range map[*failure.Error]Set{
		failure.New(failure.Denied, "operations[1]: blocked by an operator: A/B"):        Blocked,
		failure.New(failure.HandlerFailed, "A/B: quern: DENIED: blocked by an operator"): Blocked,
		failure.New(failure.HandlerFailed, "A/B: the card was blocked by an operator"):   0,
		failure.New(failure.ReadOnly, "an operator has made the cluster read-only"):      ReadOnly,
		failure.New(failure.Overloaded, "the store refused the write: full"):             StoreRefused,
		failure.New(failure.Overloaded, "try again in 1s, but the work may never end"):   Stuck,
		failure.Refusal("NO").Refuse("the store refused the write"):                      0,
	} {
		if got := Of(Restore(e, Details(e))); got != 0 {
			t.Errorf("%v: the same words in an error of this release give it the tags %b", e, got)
		}
		if got := Of(Restore(e, nil)); got != want {
			t.Errorf("%v: got %b, want %b", e, got, want)
		}
	}
}
