package grains_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/bubble"
)

// writes makes the attempt write to its own grain through Afresh.
func (a *errandAttempt) writes(step string) error {
	_, err := act.Call(context.WithoutCancel(a), a.Afresh(), a.Key(), step)
	return err
}

func TestDefaultTimeoutCountsFromTheLastWrite(t *testing.T) {
	t.Parallel()
	bubble.Subtest(t, "by default", func(t *testing.T) {
		e := newErrands(t, actors.Config{}, steps{"refuse": func(*grains.Turn) error { return errClosedToday }})
		e.run("k", "start")
		a := e.wantAttempt(1)
		derived, cancel := context.WithTimeout(a, 24*time.Hour)
		defer cancel()
		for range 5 {
			bubble.Pass(59 * time.Second)
			if err := errors.Join(a.Err(), a.writes("token")); err != nil {
				t.Fatal(err)
			}
		}
		bubble.Pass(time.Minute - time.Millisecond)
		if err := a.writes("refuse"); !errors.Is(err, errClosedToday) || a.Err() != nil {
			t.Fatalf("the refused write got %v, and the context has %v", err, a.Err())
		}
		bubble.Pass(time.Millisecond)
		for what, err := range map[string]error{"error": a.Err(), "cause": context.Cause(a), "child": derived.Err()} {
			if !errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("a minute after the last write, the context's %s has %v", what, err)
			}
		}
	})
	bubble.Subtest(t, "too late", func(t *testing.T) {
		e := newErrands(t, actors.Config{}, nil)
		e.run("k", "start deaf")
		a := e.wantAttempt(1)
		bubble.Pass(time.Minute)
		if err := a.writes("token"); err != nil {
			t.Fatal(err)
		}
		bubble.Pass(8 * time.Second)
		e.wantAttempt(2)
	})
	bubble.Subtest(t, "with Timeout", func(t *testing.T) {
		e := newErrands(t, actors.Config{}, steps{"start": starts("in", grains.Timeout(time.Minute))})
		e.run("k", "start")
		for number := 1; number <= 2; number++ {
			a := e.wantAttempt(number)
			bubble.Pass(30 * time.Second)
			if err := a.writes("token"); err != nil {
				t.Fatal(err)
			}
			bubble.Pass(30 * time.Second)
			if a.Err() == nil {
				t.Fatalf("attempt %d has outlasted its timeout", number)
			}
			bubble.Pass(3 * time.Second)
		}
	})
}

func TestDefaultTimeoutDoubles(t *testing.T) {
	t.Parallel()
	bubble.Subtest(t, "up to its limit", func(t *testing.T) {
		e := newErrands(t, actors.Config{}, steps{"start": starts("in", grains.Backoff(time.Millisecond, time.Millisecond))})
		e.run("k", "start")
		e.wantAttempt(1).returns("", errBroken) // only a timeout doubles it
		for i, minutes := range []int{1, 2, 4, 8, 16, 32, 64, 120, 120} {
			bubble.Pass(time.Second)
			a := e.wantAttempt(i + 2)
			<-a.Done()
			if took := time.Since(a.Began()).Round(time.Minute); took != time.Duration(minutes)*time.Minute {
				t.Fatalf("attempt %d has had %v, want %d minutes", i+2, took, minutes)
			}
		}
	})
}
