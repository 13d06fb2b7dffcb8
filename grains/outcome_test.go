package grains_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/storage"
)

const errNoSeats = failure.Refusal("NO_SEATS")

// A script is the slow handler of the kind Scripted.
type script func(t *grains.SlowTurn) (string, error)

var play = grains.Write[string, string]("Scripted", "Play")

// A detour intercepts the calls that a handler makes, so that a test can replace their results.
type detour struct {
	*rig

	// If this function is not nil, it is called in place of each inner call. Its second argument
	// performs the inner call.
	instead func(op *handles.Operation, invoke func() error) error
}

// Invoke implements handles.Invoker.
func (d *detour) Invoke(ctx context.Context, op *handles.Operation) error {
	invoke := func() error { return d.rig.Invoke(ctx, op) }
	if d.instead == nil {
		return invoke()
	}
	return d.instead(op, invoke)
}

// newDetour starts a runtime with the traveller kind and with a script that can call that kind.
func newDetour(t *testing.T, store storage.Store, s script) *detour {
	t.Helper()
	d := new(detour)
	d.rig = newRigWith(t, actors.Config{Store: store, Invoker: d}, travellers(),
		grains.New("Scripted", grains.OnWrite(play, func(state *traveller, t *grains.SlowTurn, _ string) (string, error) {
			state.Visits++
			return s(t)
		})))
	return d
}

func (d *detour) wantVisits(key string, want int64) {
	d.t.Helper()
	if n, err := visits.Call(d.t.Context(), d.rig, key, ""); n != want || err != nil {
		d.t.Errorf("%s has %d, %v; want %d", key, n, err, want)
	}
}

// TestOutcomeAfterInnerCalls checks how the results of a slow handler's inner calls determine the
// error of the outer call.
func TestOutcomeAfterInnerCalls(t *testing.T) {
	t.Parallel()
	var (
		moving  = failure.New(failure.Moving, "no owner")
		lost    = failure.New(failure.OutcomeUnknown, "the answer was lost")
		failed  = errors.New("no card")
		fail    = func(*grains.SlowTurn) (string, error) { return "", failed }
		refuse  = func(*grains.SlowTurn) (string, error) { return "", errNoSeats }
		succeed = func(*grains.SlowTurn) (string, error) { return "", nil }
	)
	for name, row := range map[string]struct {
		reads bool
		inner error // replaces the result of the inner call
		then  script
		want  error
	}{
		"error":   {then: fail, want: failure.OutcomeUnknown},
		"timeout": {then: func(t *grains.SlowTurn) (string, error) { <-t.Done(); return "", t.Err() }, want: failure.OutcomeUnknown},
		"panic":   {then: func(*grains.SlowTurn) (string, error) { panic("a defect") }, want: failure.OutcomeUnknown},
		"reply too large": {
			then: func(*grains.SlowTurn) (string, error) { return strings.Repeat("x", grains.MaxReplyBytes), nil }, want: failure.OutcomeUnknown,
		},
		"invalid message": {
			then: func(t *grains.SlowTurn) (string, error) { arrive.Send(t, "", 1); return "", nil }, want: failure.OutcomeUnknown,
		},
		"refusal":                  {then: refuse, want: errNoSeats},
		"write moving":             {inner: moving, then: fail, want: failure.OutcomeUnknown},
		"write lost":               {inner: lost, then: fail, want: failure.OutcomeUnknown},
		"write lost, then refusal": {inner: lost, then: refuse, want: failure.OutcomeUnknown},
		"write lost, then success": {inner: lost, then: succeed},
		"write refused":            {inner: errNoSeats.Refuse(""), then: fail, want: failure.HandlerFailed},
		"read":                     {reads: true, then: fail, want: failure.HandlerFailed},
		"read moving":              {reads: true, inner: moving, then: fail, want: failure.OutcomeUnknown},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				then := row.then
				d := newDetour(t, newStore(), func(t *grains.SlowTurn) (string, error) {
					if row.reads {
						_, _ = visits.Call(t, t, "bob", "")
					} else {
						_, _ = arrive.Call(t, t, "bob", 5)
					}
					return then(t)
				})
				if row.inner != nil {
					d.instead = func(*handles.Operation, func() error) error { return row.inner }
				}
				_, err := play.IdempotencyKey("order-17").Call(t.Context(), d.rig, "alice", "")
				unknown := errors.Is(row.want, failure.OutcomeUnknown)
				if !errors.Is(err, row.want) || (failure.OutcomeOf(err) == failure.Unknown) != (unknown || errors.Is(err, errNoSeats)) {
					t.Fatalf("got %v, want %v", err, row.want)
				}
				if !unknown || row.reads {
					return
				}
				if !strings.Contains(err.Error(), "same idempotency key") || errors.Is(err, errNoSeats) {
					t.Errorf("the error gives wrong advice: %v", err)
				}
				then, d.instead = succeed, nil
				if _, err := play.IdempotencyKey("order-17").Call(t.Context(), d.rig, "alice", ""); err != nil {
					t.Errorf("the repeat: %v", err)
				}
				d.wantVisits("bob", 5)
			})
		})
	}
}

// TestOutcomeOfARefusedCommit checks a slow call whose commit the store rejects after the handler
// has written to another grain.
func TestOutcomeOfARefusedCommit(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		status := storage.Done
		store := ruledStore(func() storage.Status { return status })
		d := newDetour(t, store, func(t *grains.SlowTurn) (string, error) {
			_, err := arrive.Call(t, t, "bob", 5)
			status = storage.Refused
			return "", err
		})
		if _, err := play.IdempotencyKey("order-17").Call(t.Context(), d, "alice", ""); failure.OutcomeOf(err) != failure.Unknown {
			t.Error(err)
		}
		status = storage.Done
		d.wantVisits("bob", 5)
	})
}

// TestOutcomeAfterAnEarlierRun checks a call whose first run writes and is interrupted, and whose
// second run fails immediately.
func TestOutcomeAfterAnEarlierRun(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		verdicts, runs := make(chan storage.Status, 1), 0
		store := ruledStore(func() (status storage.Status) {
			if len(verdicts) > 0 {
				status = <-verdicts
			}
			return status
		})
		d := newDetour(t, store, func(t *grains.SlowTurn) (string, error) {
			runs++
			if runs == 1 {
				_, _ = arrive.Call(t, t, "bob", 5)
				<-t.Done()
			}
			return "", errors.New("no card")
		})
		ended := make(chan error)
		go func() { _, err := play.IdempotencyKey("order-17").Call(t.Context(), d, "alice", ""); ended <- err }()
		synctest.Wait()
		verdicts <- storage.Unclear // the shard reloads its states
		_, _ = arrive.Call(t.Context(), d, "carol", 1)
		if err := <-ended; failure.OutcomeOf(err) != failure.Unknown || runs != 2 {
			t.Errorf("after %d runs: %v", runs, err)
		}
	})
}

// TestNoInnerWriteAfterNotDone checks that a handler cannot write once its caller was told that nothing was done.
func TestNoInnerWriteAfterNotDone(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		hold := make(chan struct{})
		d := newDetour(t, newStore(), func(t *grains.SlowTurn) (string, error) {
			<-hold
			_, err := arrive.Call(context.WithoutCancel(t), t, "bob", 5)
			return "", err
		})
		if _, err := play.Call(t.Context(), d, "alice", ""); err == nil || failure.OutcomeOf(err) != failure.NotDone {
			t.Error(err)
		}
		close(hold)
		synctest.Wait()
		d.wantVisits("bob", 0)
	})
}

// TestHandlerRetriesAnInnerWrite checks that a write keeps its idempotency key when the handler
// retries the write. The write is then applied once, both in this run and in a later run that
// needs no retry.
func TestHandlerRetriesAnInnerWrite(t *testing.T) {
	t.Parallel()
	for _, reason := range []failure.Reason{failure.Moving, failure.OutcomeUnknown} {
		synctest.Test(t, func(t *testing.T) {
			end := errors.New("no card")
			d := newDetour(t, newStore(), func(t *grains.SlowTurn) (string, error) {
				for _, err := arrive.Call(t, t, "bob", 5); err != nil; {
					_, err = arrive.Call(t, t, "bob", 5)
				}
				return "", end
			})
			d.instead = func(_ *handles.Operation, invoke func() error) error {
				d.instead = nil
				if reason.Outcome() == failure.Unknown {
					_ = invoke()
				}
				return failure.New(reason, "as the test says")
			}
			_, _ = play.IdempotencyKey("order-17").Call(t.Context(), d.rig, "alice", "")
			end = nil
			if _, err := play.IdempotencyKey("order-17").Call(t.Context(), d.rig, "alice", ""); err != nil {
				t.Error(err)
			}
			d.wantVisits("bob", 5)
		})
	}
}

// TestChangedInnerRequest checks that the error names the cause if a handler's second run makes a
// different write than the first run did.
func TestChangedInnerRequest(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		runs := int64(0)
		d := newDetour(t, newStore(), func(t *grains.SlowTurn) (string, error) {
			runs++
			if _, err := arrive.Call(t, t, "bob", runs); err != nil {
				return "", err
			}
			return "", errors.New("no card")
		})
		_, _ = play.IdempotencyKey("order-17").Call(t.Context(), d, "alice", "")
		_, err := play.IdempotencyKey("order-17").Call(t.Context(), d, "alice", "")
		if failure.OutcomeOf(err) != failure.Unknown || !strings.Contains(err.Error(), "ID_REUSED: an earlier run of this handler") {
			t.Error(err)
		}
		d.wantVisits("bob", 1)
	})
}
