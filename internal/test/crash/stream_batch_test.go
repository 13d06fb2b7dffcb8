package crash

import (
	"slices"
	"sync/atomic"
	"testing"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/op"
	"github.com/quern-io/quern/internal/wire"
	"github.com/quern-io/quern/server"
)

// batchEnd intercepts the completion of a batch before the server is told of the completion. When
// the batch completes, batchEnd first restores the batch's original completer.
type batchEnd struct {
	of   *op.Commands
	done op.Completer
	take func(epoch uint64, err error, done op.Completer)
}

// Completed implements op.Completer.
func (e *batchEnd) Completed(epoch uint64, err error) {
	e.of.Done = e.done
	e.take(epoch, err, e.done)
}

func takeEnd(c *op.Commands, take func(epoch uint64, err error, done op.Completer)) {
	c.Done = &batchEnd{c, c.Done, take}
}

// SubmitCommands implements op.CommandSubmitter, as the node does.
func (b *faultBackend) SubmitCommands(c *op.Commands) {
	c.Origin.Node = b.Name()
	first := c.Session
	takeEnd(c, func(epoch uint64, err error, done op.Completer) {
		b.answers.noteBatch(c, first, c.Replies, err)
		done.Completed(epoch, err)
	})
	b.runtime.SubmitCommands(c)
}

// Runner implements op.CommandSubmitter.
func (b *faultBackend) Runner() op.CommandRunner {
	if to := b.runtime.Inline(); to != nil {
		return &faultRunner{to, b}
	}
	return nil
}

// faultRunner records the replies to batches that run inline.
type faultRunner struct {
	*actors.Inline

	of *faultBackend
}

func (r *faultRunner) Run(c *op.Commands) (done bool, err error) {
	c.Origin.Node = r.of.Name()
	first, start := c.Session, len(c.Replies)
	if done, err = r.Inline.Run(c); done {
		r.of.answers.noteBatch(c, first, c.Replies[start:], err)
	}
	return done, err
}

// noteBatch records the replies to a batch's writes. The second argument holds the session and
// sequence number of the first write.
func (f *firstAnswers) noteBatch(c *op.Commands, first handles.Session, encoded []byte, err error) {
	if first.ID == "" || err != nil {
		return
	}
	var replies wire.BatchReply
	if err := wire.ReadBatchReply(encoded, &replies); err != nil {
		panic(err)
	}
	for place, reply := range replies.Replies {
		if !c.Method(place).Write {
			continue
		}
		failed := slices.ContainsFunc(c.Failed, func(e op.CommandFailure) bool { return e.Place == place })
		if !failed && !slices.Contains(c.Left, uint32(place)) {
			f.note(first, reply)
		}
		first.Number++
	}
}

// batches wraps a backend, including its support for batches. The wrapper can count the commands
// that run inline. It can also corrupt the session fields of each batch.
type batches struct {
	server.Backend

	atOnce *atomic.Int64      // counts inline commands; may be nil
	spoil  func(*op.Commands) // may be nil
}

func (b batches) to() op.CommandSubmitter {
	to, _ := b.Backend.(op.CommandSubmitter)
	return to
}

func (b batches) spoiled(c *op.Commands) *op.Commands {
	if b.spoil != nil && c.Session.ID != "" {
		b.spoil(c)
	}
	return c
}

func (b batches) SubmitCommands(c *op.Commands) { b.to().SubmitCommands(b.spoiled(c)) }

func (b batches) Runner() op.CommandRunner {
	if to := b.to().Runner(); to != nil {
		return batchesRunner{to, b}
	}
	return nil
}

type batchesRunner struct {
	op.CommandRunner

	of batches
}

func (r batchesRunner) Run(c *op.Commands) (done bool, err error) {
	done, err = r.CommandRunner.Run(r.of.spoiled(c))
	if done && r.of.atOnce != nil {
		r.of.atOnce.Add(int64(len(c.Requests) - len(c.Left)))
	}
	return done, err
}

// memoryTrouble returns the faults for a simulation on the memory store. The node never crashes or
// restarts.
func memoryTrouble(seed uint64) trouble {
	r := troubleOf(seed)
	return trouble{forgets: r.forgets, closes: r.closes, narrow: r.narrow, idles: r.idles, memory: true}
}

// TestStreamFaultsAtOnce is like TestStreamFaults, but on the memory store. Batches then run
// inline, concurrently with operations that wait for evicted grains to load.
func TestStreamFaultsAtOnce(t *testing.T) {
	t.Parallel()
	var atOnce atomic.Int64
	t.Run("seeds", func(t *testing.T) {
		t.Parallel()
		eachSeed(t, "", 60, 15, func(t *testing.T, seed uint64, _ bool) {
			t.Helper()
			b := breaks{backend: func(b server.Backend) server.Backend { return batches{Backend: b, atOnce: &atOnce} }}
			for _, wrong := range liveInBubble(t, seed, memoryTrouble(seed), b) {
				t.Error(wrong)
			}
		})
	})
	t.Cleanup(func() {
		if n := atOnce.Load(); n < 1000 {
			t.Errorf("only %d commands were run at once", n)
		}
	})
}

// TestBatchFaultsAreNoticed corrupts the session fields of batches, and checks that the simulation
// detects the corruption. The test covers both inline batches and batches that pass through the
// output gate.
func TestBatchFaultsAreNoticed(t *testing.T) {
	t.Parallel()
	spoilt := func(spoil func(*op.Commands)) breaks {
		return breaks{backend: func(b server.Backend) server.Backend { return batches{Backend: b, spoil: spoil} }}
	}
	for where, trouble := range map[string]func(seed uint64) trouble{"memory": memoryTrouble, "disk": troubleOf} {
		t.Run(where, func(t *testing.T) {
			t.Parallel()
			noticed(t, map[string]breaks{
				"results are forgotten":          spoilt(func(c *op.Commands) { c.Session = handles.Session{} }),
				"one number too many is settled": spoilt(func(c *op.Commands) { c.Session.Settled++ }),
			}, func(t *testing.T, seed uint64, b breaks) []string {
				t.Helper()
				return liveInBubble(t, seed, trouble(seed), b)
			})
		})
	}
}
