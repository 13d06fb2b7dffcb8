package grains_test

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// waiting provides handlers that a test can block, for both a flat state and a non-flat state.
type waiting struct {
	Balance int64
	Notes   []string `json:",omitempty"`
}

var (
	give = grains.Write[int64, int64]("Waiting", "Give")
	hang = grains.Write[string, string]("Waiting", "Hang")
	peek = grains.Read[string, string]("Waiting", "Peek")
)

func waits(hold <-chan struct{}, more ...grains.Part[waiting]) *grains.Kind {
	return grains.New("Waiting", append(more,
		grains.OnWrite(give, func(s *waiting, _ *grains.Turn, n int64) (int64, error) {
			s.Balance += n
			s.Notes = append(s.Notes, "given")
			return s.Balance, nil
		}),
		grains.OnWrite(hang, func(s *waiting, t *grains.Turn, how string) (string, error) {
			s.Balance, s.Notes = -1, []string{"lost"}
			<-hold
			switch how {
			case "panic":
				panic("late")
			case "now":
				_ = t.Now()
			}
			s.Balance = -2
			return "late", nil
		}),
		grains.OnRead(peek, func(_ *waiting, _ *grains.View, _ string) (string, error) {
			<-hold
			return "late", nil
		}))...)
}

// TestHandlersThatDoNotEnd checks that the shard abandons handlers that never return, and
// continues with the previous states.
func TestHandlersThatDoNotEnd(t *testing.T) {
	t.Parallel()
	for name, call := range map[string]func(context.Context, *rig) (string, error){
		"write": func(ctx context.Context, r *rig) (string, error) { return hang.Call(ctx, r, "alice", "") },
		"panic": func(ctx context.Context, r *rig) (string, error) { return hang.Call(ctx, r, "alice", "panic") },
		"now":   func(ctx context.Context, r *rig) (string, error) { return hang.Call(ctx, r, "alice", "now") },
		"read":  func(ctx context.Context, r *rig) (string, error) { return peek.Call(ctx, r, "alice", "") },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				hold, log := make(chan struct{}), new(bytes.Buffer)
				r := newLoggedRig(t, log, waits(hold))
				if n, err := give.Call(t.Context(), r, "alice", 5); n != 5 || err != nil {
					t.Fatal(n, err)
				}
				var lost sync.WaitGroup
				lost.Go(func() {
					if _, err := call(t.Context(), r); !errors.Is(err, failure.OutcomeUnknown) {
						t.Errorf("the call of the lost handler: %v", err)
					}
				})
				synctest.Wait()
				began := time.Now()
				if n, err := give.Call(t.Context(), r, "bob", 1); n != 1 || err != nil || time.Since(began) > 6*time.Second {
					t.Errorf("a neighbour: %d, %v after %v", n, err, time.Since(began))
				}
				_, err := call(t.Context(), r)
				if !errors.Is(err, failure.Overloaded) || !strings.Contains(err.Error(), "of alice did not return; the grain rejects calls for ") {
					t.Errorf("the same method at once: %v", err)
				}
				if n, err := give.Call(t.Context(), r, "alice", 1); n != 6 || err != nil {
					t.Errorf("another method of the grain: %d, %v", n, err)
				}
				close(hold)
				lost.Wait()
				if n, err := give.Call(t.Context(), r, "alice", 1); n != 7 || err != nil {
					t.Errorf("after the handler's end: %d, %v", n, err)
				}
				if !strings.Contains(log.String(), "has been blocked in its turn for 5s") || !strings.Contains(log.String(), "grains_test.waits") {
					t.Errorf("the log has no stack: %s", log)
				}
			})
		})
	}
}

// TestSlowHandler checks that a handler that holds its shard for a while still completes its call,
// and is logged.
func TestSlowHandler(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		hold, log := make(chan struct{}), new(bytes.Buffer)
		r := newLoggedRig(t, log, waits(hold))
		time.AfterFunc(2*time.Second, func() { close(hold) })
		if got, err := hang.Call(t.Context(), r, "alice", ""); got != "late" || err != nil {
			t.Error(got, err)
		}
		if got := log.String(); !strings.Contains(got, `msg="Waiting/Hang blocked its shard for 1.`) {
			t.Error(got)
		}
	})
}

// This channel type receives the result of an operation.
type submitted chan error

func (s submitted) Completed(_ uint64, err error) { s <- err }

// TestLostHandlersHoldUpNobodyElse checks that a stuck handler does not block the goroutine that
// submitted the handler's call, or a goroutine that is running other callers' turns.
func TestLostHandlersHoldUpNobodyElse(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		hold, ended := make(chan struct{}), make(submitted, 1)
		r := newLoggedRig(t, new(bytes.Buffer), waits(hold))
		command := &quernv1.GrainCommand{Key: "alice", Kind: "Waiting", Method: "Hang", Request: []byte(`""`)}
		began := time.Now()
		r.rt.Submit(0, &actors.Operation{
			Kind: "Waiting", Key: "alice", Method: invoke.GrainWrite.Procedure, Command: command, Reply: new(quernv1.GrainReply),
		}, time.Time{}, ended)
		if took := time.Since(began); took > 0 {
			t.Errorf("Submit took %v", took)
		}
		if err := <-ended; !errors.Is(err, failure.OutcomeUnknown) || time.Since(began) > 6*time.Second {
			t.Errorf("%v after %v", err, time.Since(began))
		}
		close(hold)
	})
}

func newLoggedRig(t *testing.T, log *bytes.Buffer, kinds ...*grains.Kind) *rig {
	t.Helper()
	return newRigWith(t, actors.Config{Store: newStore(), Logger: slog.New(slog.NewTextHandler(log, nil))}, kinds...)
}

// whileLost is a log writer that unblocks the abandoned handler as soon as the abandonment is
// logged, and gives the handler time to return.
type whileLost struct{ hold chan struct{} }

func (w whileLost) Write(p []byte) (int, error) {
	if bytes.Contains(p, []byte("has been blocked in its turn for 5s")) {
		close(w.hold)
		time.Sleep(time.Second)
	}
	return len(p), nil
}

// TestHandlerEndsWhileItIsGivenUp checks that the shard has exactly one runner, even if a handler
// returns just as it is abandoned.
func TestHandlerEndsWhileItIsGivenUp(t *testing.T) {
	t.Parallel()
	for _, how := range []string{"", "panic"} {
		synctest.Test(t, func(t *testing.T) {
			hold := make(chan struct{})
			log := slog.New(slog.NewTextHandler(whileLost{hold}, nil))
			r := newRigWith(t, actors.Config{Store: newStore(), Logger: log}, waits(hold))
			if n, err := give.Call(t.Context(), r, "alice", 5); n != 5 || err != nil {
				t.Fatal(n, err)
			}
			if _, err := hang.Call(t.Context(), r, "alice", how); !errors.Is(err, failure.OutcomeUnknown) || !strings.Contains(err.Error(), "is still running") {
				t.Errorf("%q: the call of the lost handler: %v", how, err)
			}
			time.Sleep(10 * time.Second)
			if n, err := give.Call(t.Context(), r, "alice", 1); n != 6 || err != nil {
				t.Errorf("%q: the grain later: %d, %v", how, n, err)
			}
		})
	}
}
