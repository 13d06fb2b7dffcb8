package grains_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/bubble"
)

func TestTaskLearnsWhyItsContextEnded(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		end  func(*errands)
		want error
	}{
		"Cancel":   {func(e *errands) { e.run("k", "cancel") }, failure.Canceled},
		"Delete":   {func(e *errands) { e.run("k", "delete") }, failure.Canceled},
		"replaced": {func(e *errands) { e.run("k", "start") }, failure.Canceled},
		"shutdown": {func(e *errands) { e.stop() }, failure.Stopping},
		"reload":   {(*errands).crash, failure.Moving},
		"timeout":  {func(*errands) { bubble.Pass(time.Minute) }, context.DeadlineExceeded},
	} {
		bubble.Subtest(t, name, func(t *testing.T) {
			e := newErrands(t, actors.Config{}, nil)
			e.run("k", "start")
			a := e.wantAttempt(1)
			derived, cancel := context.WithCancel(a)
			defer cancel()
			row.end(e)
			synctest.Wait()
			for _, ctx := range []context.Context{a, derived} {
				if cause := context.Cause(ctx); !errors.Is(cause, row.want) || !errors.Is(cause, a.Err()) {
					t.Errorf("the cause is %v, want %v and %v", cause, row.want, a.Err())
				}
			}
		})
	}
}

// wantAttemptBetween checks that the attempt with the given number starts within a range of times from now.
func (e *errands) wantAttemptBetween(number int, earliest, latest time.Duration) *errandAttempt {
	e.t.Helper()
	bubble.Pass(earliest - time.Millisecond)
	e.wantNoAttempt()
	bubble.Pass(latest - earliest + 200*time.Millisecond)
	return e.wantAttempt(number)
}

func TestTaskRetriesAfterTheDelayOfItsError(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		log, busy := new(bytes.Buffer), failure.New(failure.Overloaded, "busy")
		e := newErrands(t, actors.Config{Logger: slog.New(slog.NewTextHandler(log, nil))}, nil)
		e.run("k", "start")
		e.wantAttempt(1).returns("", busy.After(6*time.Minute))
		e.restart()
		e.wantAttemptBetween(2, 6*time.Minute, 6*time.Minute).returns("", fmt.Errorf("ask: %w", busy.After(time.Minute)))
		e.wantAttemptBetween(3, time.Minute, time.Minute).returns("", busy.After(time.Millisecond))
		e.wantAttemptBetween(4, 2*time.Second, 4*time.Second)
		e.stop()
		if n := strings.Count(log.String(), "task failed"); n != 3 {
			t.Errorf("%d of 3 failures were logged", n)
		}
	})
}

func TestTaskFindsTheLongestDelayInItsError(t *testing.T) {
	t.Parallel()
	busy := failure.New(failure.Overloaded, "busy")
	long := busy.After(time.Minute)
	for name, err := range map[string]error{
		"cause":  failure.Wrap(long, failure.Internal, "ask"),
		"joined": errors.Join(busy, long),
		"nested": fmt.Errorf("%w, %w", busy.After(time.Second), failure.Wrap(errors.Join(long, errBroken), failure.Internal, "ask")),
	} {
		bubble.Subtest(t, name, func(t *testing.T) {
			e := newErrands(t, actors.Config{}, nil)
			e.run("k", "start")
			e.wantAttempt(1).returns("", err)
			e.wantAttemptBetween(2, time.Minute, time.Minute)
		})
	}
}

func TestTaskBackoff(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		e := newErrands(t, actors.Config{}, steps{
			"start":    starts("in", grains.Backoff(10*time.Second, 30*time.Second)),
			"zero":     starts("in", grains.Backoff(0, time.Second)),
			"reversed": starts("in", grains.Backoff(time.Minute, time.Second)),
			"too long": starts("in", grains.Backoff(time.Second, 31*24*time.Hour)),
		})
		for _, step := range []string{"zero", "reversed", "too long"} {
			if _, err := act.Call(t.Context(), e, "k", step); err == nil || !strings.Contains(err.Error(), "invalid back-off") {
				t.Errorf("%s: %v", step, err)
			}
		}
		e.run("k", "start")
		a := e.wantAttempt(1)
		for i, delay := range []time.Duration{10 * time.Second, 20 * time.Second, 30 * time.Second, 30 * time.Second} {
			a.returns("", errBroken)
			e.restart()
			a = e.wantAttemptBetween(i+2, delay/2, delay)
		}
	})
}
