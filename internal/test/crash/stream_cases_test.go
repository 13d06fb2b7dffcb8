package crash

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/op"
	"github.com/quern-io/quern/internal/test/rig/faultstream"
	"github.com/quern-io/quern/server"
)

// withholding is a backend that can hold back replies. The operations still run, but their callers
// do not get the results.
type withholding struct {
	server.Backend

	keeper *keeper
}

type keeper struct {
	mu   sync.Mutex // guards the fields below
	hold bool
	kept []func()
}

func (k *keeper) set(hold bool) {
	k.mu.Lock()
	kept := k.kept
	k.hold, k.kept = hold, nil
	k.mu.Unlock()
	for _, answer := range kept {
		answer()
	}
}

func (w withholding) Submit(op *handles.Operation, deadline time.Time, done op.Completer) {
	w.Backend.Submit(op, deadline, withheld{w.keeper, done})
}

// SubmitCommands implements op.CommandSubmitter.
func (w withholding) SubmitCommands(c *op.Commands, places []uint32) {
	batches{Backend: w.Backend}.SubmitCommands(intercept(c, func(places []uint32) {
		places = slices.Clone(places)
		w.keeper.pass(func() { c.Done.Finished(places) })
	}), places)
}

type withheld struct {
	keeper *keeper
	done   op.Completer
}

func (w withheld) Completed(epoch uint64, err error) {
	w.keeper.pass(func() { w.done.Completed(epoch, err) })
}

// pass delivers a reply, or queues the reply while replies are being held back.
func (k *keeper) pass(deliver func()) {
	k.mu.Lock()
	hold := k.hold
	if hold {
		k.kept = append(k.kept, deliver)
	}
	k.mu.Unlock()
	if !hold {
		deliver()
	}
}

// singleClient is a simulation with one node, one client and a reliable network.
type singleClient struct {
	*simulation

	keeper *keeper
	client *client.Client
}

// newSingleClient starts the node and the client. If disk is nil, the node uses the memory store.
func newSingleClient(t *testing.T, disk *vfs.MemFS) *singleClient {
	t.Helper()
	s := &singleClient{keeper: new(keeper)}
	s.simulation = &simulation{
		t: t, rand: rand.New(rand.NewPCG(0, 0)), net: faultstream.New(0, faultstream.Faults{Within: 1}), disk: disk,
		answers: newFirstAnswers(), ledger: newLedger(),
	}
	s.breaks.backend = func(b server.Backend) server.Backend { return withholding{b, s.keeper} }
	s.net.Calm()
	s.start()
	s.client = s.dial()
	return s
}

func (s *singleClient) end() {
	_ = s.client.Close()
	s.net.Close()
	s.node.stop(s.t)
}

func (s *singleClient) add(want int64) {
	s.t.Helper()
	if got, err := s.client.Counter("k").Add(s.t.Context(), 1); err != nil || got != want {
		s.t.Errorf("got %d, %v; want %d", got, err, want)
	}
}

func (s *singleClient) value(want int64) {
	s.t.Helper()
	if got, err := s.client.Counter("k").Get(s.t.Context()); err != nil || got != want {
		s.t.Errorf("the counter is %d, %v; want %d", got, err, want)
	}
}

// loseReply starts an add, lets the node apply it, and then breaks the stream before the reply is
// sent. loseReply then calls the given function, lets the client reconnect, and returns the result
// of the add.
func (s *singleClient) loseReply(meanwhile func()) (int64, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 24*time.Hour)
	defer cancel()
	s.keeper.set(true)
	var (
		value int64
		err   error
		ended = make(chan struct{})
	)
	go func() {
		defer close(ended)
		value, err = s.client.Counter("k").Add(ctx, 1)
	}()
	pauseFor(time.Second)
	s.net.Serve(nil)
	s.keeper.set(false)
	pauseFor(time.Second)
	meanwhile()
	s.net.Serve(s.node.server.ServeStream)
	<-ended
	return value, err
}

// forgetAll makes the node forget every session.
func (s *singleClient) forgetAll() {
	for _, known := range s.net.Sessions() {
		s.node.runtime.CloseSession(known.Shard, known.ID, func(uint64, error) {})
	}
	pauseFor(time.Second)
}

// TestLostReply checks that a retry gets the first attempt's result, even if the node has crashed
// or restarted in between.
func TestLostReply(t *testing.T) {
	t.Parallel()
	for name, meanwhile := range map[string]func(*singleClient){
		"the stream broke":       func(*singleClient) {},
		"the power was cut":      func(s *singleClient) { s.crash(); s.start() },
		"the node was restarted": func(s *singleClient) { s.stop(); s.start() },
		"an hour less a bit":     func(*singleClient) { pauseFor(59 * time.Minute) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				s := newSingleClient(t, vfs.NewCrashableMem())
				s.add(1)
				if got, err := s.loseReply(func() { meanwhile(s) }); got != 2 || err != nil {
					t.Errorf("the repeat got %d, %v; want the first answer, 2", got, err)
				}
				if s.answers.repeats == 0 {
					t.Error("the test shows nothing: no number came again")
				}
				s.value(2)
				s.add(3)
				s.end()
			})
		})
	}
}

// TestLostSession checks operations whose session no longer exists. If the operation is a retry,
// the operation gets an unknown outcome and is not applied again. If the operation is a first
// attempt, the client transparently sends the operation in a new session.
func TestLostSession(t *testing.T) {
	t.Parallel()
	for name, lose := range map[string]func(*singleClient){
		"closed":  (*singleClient).forgetAll,
		"expired": func(*singleClient) { pauseFor(2 * time.Hour) },
		"expired while the node was down": func(s *singleClient) {
			s.stop()
			pauseFor(2 * time.Hour)
			s.start()
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				s := newSingleClient(t, vfs.NewCrashableMem())
				s.add(1)
				if got, err := s.loseReply(func() { lose(s) }); !errors.Is(err, failure.OutcomeUnknown) {
					t.Errorf("the repeat got %d, %v; want OUTCOME_UNKNOWN", got, err)
				}
				s.value(2)
				s.add(3)
				lose(s)
				s.add(4)
				s.value(4)
				s.end()
			})
		})
	}
}

// TestRestartOnMemory checks that a node with the memory store loses its sessions when it
// restarts. A retry then gets an unknown outcome and is not applied.
func TestRestartOnMemory(t *testing.T) {
	t.Parallel()
	for name, restart := range map[string]func(*singleClient){
		"by force": func(s *singleClient) { s.net.Serve(nil); s.node.stop(s.t); s.start() },
		"in order": func(s *singleClient) { s.stop(); s.start() },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				s := newSingleClient(t, nil)
				s.add(1)
				if got, err := s.loseReply(func() { restart(s) }); !errors.Is(err, failure.OutcomeUnknown) {
					t.Errorf("the repeat got %d, %v; want OUTCOME_UNKNOWN", got, err)
				}
				s.value(0)
				s.add(1)
				s.end()
			})
		})
	}
}
