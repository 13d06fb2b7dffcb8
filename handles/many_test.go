package handles_test

import (
	"errors"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

func TestAddFailure(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		err             error
		reason, message string
		unknown         bool
	}{
		"refused":       {failure.New(failure.Limit, "too much"), "LIMIT", "too much", false},
		"unknown":       {failure.New(failure.OutcomeUnknown, "who knows"), "OUTCOME_UNKNOWN", "who knows", true},
		"no failure":    {errors.New("strange"), "", "strange", true},
		"bytes in text": {failure.New(failure.Limit, "\xff is too much"), "LIMIT", "\uFFFD is too much", false},
	} {
		f := handles.AddFailure(7, test.err)
		if f.GetIndex() != 7 || f.GetReason() != test.reason || f.GetMessage() != test.message || f.GetUnknown() != test.unknown {
			t.Errorf("%s: %v", name, f)
		}
		if _, err := proto.Marshal(&quernv1.CounterServiceAddManyResponse{Failures: []*quernv1.AddManyFailure{f}}); err != nil {
			t.Errorf("%s: the reply does not encode: %v", name, err)
		}
	}
}

func TestManyErrorHasTheErrorOfEachKey(t *testing.T) {
	t.Parallel()
	first := failure.New(failure.Limit, "too much")
	second := failure.New(failure.InvalidKey, "too long")
	err := &handles.ManyError{Keys: 3, Failed: []handles.KeyFailure{{Index: 0, Err: first}, {Index: 2, Err: second}}}
	if want := "quern: 2 of 3 keys failed; first error: " + first.Error(); err.Error() != want {
		t.Errorf("got %q, want %q", err, want)
	}
	if !errors.Is(err, failure.Limit) || !errors.Is(err, failure.InvalidKey) {
		t.Error("errors.Is does not find both reasons")
	}
	// Neither failed addition was applied, but the third was. So the call must not be repeated.
	if got := failure.OutcomeOf(err); got != failure.Unknown {
		t.Errorf("the outcome is %v", got)
	}
}
