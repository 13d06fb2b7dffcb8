package grains_test

import (
	"bytes"
	"context"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/bubble"
)

// mailLog collects a node's log.
type mailLog struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (l *mailLog) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(b)
}

func (l *mailLog) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}

func (l *mailLog) logger() *slog.Logger { return slog.New(slog.NewTextHandler(l, nil)) }

// TestRunawayTakesTurns checks that calls, commits and a pause still make progress during an
// endless chain of messages, even after a restart. It also checks that the grain is reported as a
// runaway, and that only a reminder causes a warning.
func TestRunawayTakesTurns(t *testing.T) {
	t.Parallel()
	const enough = 500_000 // number of turns after which the shard counts as starved
	for name, again := range map[string]func(t *grains.Turn){
		"a period of 0": func(t *grains.Turn) { act.Send(t, t.Key(), "tick", grains.At(t.Due()), grains.Named("tick")) },
		"a week behind": func(t *grains.Turn) {
			act.Send(t, t.Key(), "tick", grains.At(t.Due().Add(time.Second)), grains.Named("tick"))
		},
		"plain messages": func(t *grains.Turn) { act.Send(t, t.Key(), "tick") },
		"two grains": func(t *grains.Turn) {
			act.Send(t, map[string]string{"wild": "wilder", "wilder": "wild"}[t.Key()], "tick")
		},
		"refusals": func(t *grains.Turn) { act.Send(t, t.Key(), "refuse") },
	} {
		bubble.Subtest(t, name, func(t *testing.T) {
			var turns atomic.Int64
			running := make(chan struct{})
			tick := func(t *grains.Turn) error {
				if turns.Load()%1000 == 999 {
					select {
					case running <- struct{}{}:
					default:
					}
				}
				if turns.Add(1) < enough {
					again(t)
				}
				return nil
			}
			s := &stepper{steps: steps{
				"start": sends("tick", grains.At(time.Now().Add(-7*24*time.Hour))), "tick": tick,
				"refuse": func(*grains.Turn) error { return failure.Refusal("NO") },
			}}
			kind := s.kind(grains.OnRefusal(act, func(_ *int, t *grains.Turn, _ grains.Refused[string]) error { return tick(t) }))
			store := durableStore()
			for life := range 2 {
				var log mailLog
				r := newRigWith(t, actors.Config{Store: store, Logger: log.logger(), Mail: actors.MailLimits{Chain: 500}}, kind)
				if life == 0 {
					r.run("wild", "start")
				}
				<-running // no virtual time passes until a call makes the chain rest
				r.run("neighbour", "call")
				r.run("wild", "call")
				r.pause()
				r.resume()
				named := r.rt.Runaways()
				r.stop()
				if turns.Load() >= enough {
					t.Fatal("the shard has served nothing else until the messages ended")
				}
				warned, reminds := strings.Contains(log.String(), "kind=Script key=wild"), strings.HasPrefix(name, "a ")
				if len(named) != 1 || !strings.HasPrefix(named[0].Key, "wild") || warned != reminds {
					t.Fatalf("the runaways are %v, and the log is:\n%s", named, &log)
				}
			}
		})
	}
}

// TestChainRestsOnlyBesideCalls measures virtual time, which passes only in rests.
func TestChainRestsOnlyBesideCalls(t *testing.T) {
	t.Parallel()
	for name, calls := range map[string]bool{"alone": false, "beside a call": true} {
		bubble.Subtest(t, name, func(t *testing.T) {
			const length = 5000
			halfway := make(chan struct{})
			turns, took, began := 0, make(chan time.Duration, 1), time.Now()
			s := &stepper{steps: steps{"start": sends("tick"), "tick": func(t *grains.Turn) error {
				turns++
				if turns == length/2 && calls {
					close(halfway)
					time.Sleep(time.Nanosecond) // until the call has arrived
				}
				if turns < length {
					act.Send(t, t.Key(), "tick")
				} else {
					took <- time.Since(began)
				}
				return nil
			}}}
			r := newRigWith(t, actors.Config{Store: newStore(), Mail: actors.MailLimits{Chain: 500}}, s.kind())
			r.run("wild", "start")
			if calls {
				<-halfway
				r.run("neighbour", "call")
			}
			if took := <-took; (took >= time.Millisecond) != calls {
				t.Errorf("the chain has rested for %v", took)
			}
		})
	}
}

// TestLongChain checks that Settle waits for a long chain of messages that ends, and reports a
// chain that never ends.
func TestLongChain(t *testing.T) {
	t.Parallel()
	for name, length := range map[string]int{"it ends": 900, "it does not end": 1 << 30} {
		bubble.Subtest(t, name, func(t *testing.T) {
			var turns atomic.Int64
			s := &stepper{steps: steps{"start": sends("tick"), "tick": func(t *grains.Turn) error {
				if turns.Add(1) < int64(length) {
					act.Send(t, t.Key(), "tick", grains.After(0))
				}
				return nil
			}}}
			r := newRigWith(t, actors.Config{Store: durableStore(), Mail: actors.MailLimits{Chain: 10}}, s.kind())
			r.run("wild", "start")
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			_, err := r.rt.RunUntilIdle(ctx, 0)
			if length == 900 && (err != nil || turns.Load() != 900) || length > 900 && (err == nil || !strings.Contains(err.Error(), "Script/wild")) {
				t.Errorf("after %d turns: %v", turns.Load(), err)
			}
		})
	}
}

// TestEndlessBacklog checks that Settle reports a cycle whose messages multiply, long before any of its chains seems endless.
func TestEndlessBacklog(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := &stepper{steps: steps{"split": func(t *grains.Turn) error {
			time.Sleep(time.Microsecond)
			act.Send(t, t.Key(), "split")
			act.Send(t, t.Key(), "split")
			return nil
		}}}
		r := newRigWith(t, actors.Config{Store: durableStore(), Mail: actors.MailLimits{Chain: 30}}, s.kind())
		r.run("wild", "split")
		ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
		defer cancel()
		if _, err := r.rt.RunUntilIdle(ctx, 0); err == nil || !strings.Contains(err.Error(), "3000 messages wait at Script/wild") {
			t.Errorf("got %v", err)
		}
	})
}

// TestBacklogTakesTurns checks that a call does not wait for a whole backlog of messages.
func TestBacklogTakesTurns(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := &stepper{steps: steps{
			"send": func(t *grains.Turn) error {
				for range 200 {
					act.Send(t, "busy", "work")
				}
				return nil
			},
			"work": func(*grains.Turn) error {
				time.Sleep(10 * time.Millisecond)
				return nil
			},
		}}
		r := newRig(t, durableStore(), s.kind())
		r.run("k", "send")
		bubble.Pass(50 * time.Millisecond)
		before := s.count("work")
		r.run("neighbour", "call")
		if n := s.count("work") - before; n > 100 || before == 200 {
			t.Errorf("the calls have waited for %d and %d of 200 messages", before, n)
		}
		bubble.Pass(3 * time.Second)
		if n := s.count("work"); n != 200 {
			t.Errorf("%d of 200 messages were applied", n)
		}
	})
}
