package grains_test

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
)

func TestInvalidCronExpressionIsBadInput(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		e := newErrands(t, actors.Config{}, steps{"plan": sends("tick", grains.Named("plan"), grains.Cron("every monday", time.UTC))})
		_, err := act.Call(t.Context(), e, "k", "plan")
		for _, err := range []error{err, grains.CheckCron("every monday", time.UTC)} {
			if !errors.Is(err, failure.InvalidField) {
				t.Errorf("got %v, want INVALID_FIELD", err)
			}
		}
		if err := grains.CheckCron("0 9 * * mon", time.UTC); err != nil {
			t.Error(err)
		}
	})
}
