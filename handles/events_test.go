package handles_test

import (
	"context"
	"errors"
	"testing"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
)

type blind struct{}

func (blind) Invoke(context.Context, *handles.Operation) error { return nil }

func TestWatchWhereNobodyCan(t *testing.T) {
	t.Parallel()
	for _, err := range handles.NewCounter(blind{}, "k").Watch(t.Context()) {
		if !errors.Is(err, failure.UnknownMethod) {
			t.Errorf("got %v", err)
		}
	}
}
