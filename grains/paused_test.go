package grains_test

import (
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/internal/wire/invoke"
	"github.com/quern-io/quern/keyspace"
)

// TestStartPaused checks that a node that starts paused delivers nothing, even if the store fails
// to record the pause. It also checks that the node logs the overdue messages, and that the pause
// lasts until delivery is resumed.
func TestStartPaused(t *testing.T) {
	t.Parallel()
	for name, refuses := range map[string]bool{"the store works": false, "the store refuses at first": true} {
		bubble.Subtest(t, name, func(t *testing.T) {
			s := &stepper{steps: steps{"set": sends("ring", grains.After(time.Second))}}
			store := durableStore()
			r := newRig(t, store, s.kind())
			r.run("k", "set")
			r.stop()
			bubble.Pass(time.Minute)

			var log mailLog
			if refuses {
				store.OnCommit(mustRefuse(t))
			}
			r = newRigWith(t, actors.Config{Store: store, Paused: true, Logger: log.logger()}, s.kind())
			bubble.Pass(time.Second)
			store.OnCommit(nil)
			r.run("k", "call")
			bubble.Pass(time.Second)
			r.stop()
			if !strings.Contains(log.String(), "key=k method=Step") {
				t.Errorf("the log does not name the overdue message:\n%s", &log)
			}
			r = newRig(t, store, s.kind())
			bubble.Pass(time.Second)
			if s.count("ring") != 0 {
				t.Fatal("the reminder has run")
			}
			r.stop()

			r = newRigWith(t, actors.Config{Store: store, Paused: true}, s.kind())
			r.resume()
			r.rt.LosePower() // the next activation is not paused
			bubble.Pass(time.Second)
			if s.count("ring") != 1 {
				t.Error("the reminder has not run after the resume")
			}
		})
	}
}

// TestOverdueMessagesAreLogged checks that a paused node logs a bounded number of overdue messages for
// each method at startup, and does not log messages that become due later.
func TestOverdueMessagesAreLogged(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := &stepper{steps: steps{"set": sends("ring", grains.After(time.Second)), "set later": sends("ring", grains.After(3*time.Minute))}}
		store := newStore()
		r := newRig(t, store, s.kind())
		r.run("later", "set later")
		for i := range 50 {
			r.run(strconv.Itoa(i), "set")
		}
		r.stop()
		bubble.Pass(time.Minute)
		var log mailLog
		newRigWith(t, actors.Config{Store: store, Paused: true, Logger: log.logger()}, s.kind())
		bubble.Pass(3 * time.Minute)
		if n := strings.Count(log.String(), "overdue message is waiting"); n != 20 || s.count("ring") != 0 {
			t.Errorf("%d reminders have run, and %d are in the log:\n%s", s.count("ring"), n, &log)
		}
	})
}

// TestDropOnTheWay checks that a message to another shard can be dropped during a pause. Dropping
// in transit is needed because a message whose handler crashes the process never reaches the
// recipient's inbox.
func TestDropOnTheWay(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var keys [2]string // one key in each shard
		for i := 0; keys[0] == "" || keys[1] == ""; i++ {
			keys[keyspace.Shard(strconv.Itoa(i), 2)] = strconv.Itoa(i)
		}
		s := &stepper{steps: steps{"send": func(t *grains.Turn) error {
			act.Send(t, keys[1], "poison")
			act.Send(t, keys[1], "good")
			return nil
		}}}
		store := faultstore.Durable(2)
		start := func() *rig {
			r := newRigWith(t, actors.Config{Store: store, Paused: true}, s.kind())
			if err := r.rt.Activate(t.Context(), []actors.Claim{{Shard: 1, Epoch: 1}}); err != nil {
				t.Fatal(err)
			}
			synctest.Wait()
			return r
		}
		r := start()
		r.run(keys[0], "send", "send")
		r.stop()
		r = start()
		if err := r.command(invoke.GrainDrop, keys[0]); err != nil {
			t.Fatal(err)
		}
		r.stop()
		r = start()
		if err := r.command(invoke.GrainDrop, keys[0]); err != nil { // drops the first valid message
			t.Fatal(err)
		}
		r.resume()
		bubble.Pass(time.Second)
		if poison, good := s.count("poison"), s.count("good"); poison != 1 || good != 1 {
			t.Errorf("%d and %d messages were delivered, want the last two", poison, good)
		}
	})
}
