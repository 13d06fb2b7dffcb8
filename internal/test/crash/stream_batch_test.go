package crash

import (
	"os"
	"slices"
	"sync/atomic"
	"testing"

	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/op"
	"github.com/quern-io/quern/internal/test/rig/seeds"
	"github.com/quern-io/quern/internal/test/rig/tier"
	"github.com/quern-io/quern/server"
)

// finishFunc is a function that serves as an op.Finisher.
type finishFunc func(places []uint32)

// Finished implements op.Finisher.
func (f finishFunc) Finished(places []uint32) { f(places) }

// intercept returns a copy of a batch whose finished commands are passed to take. The function take
// must pass them on to c.Done.
func intercept(c *op.Commands, take finishFunc) *op.Commands {
	copied := *c
	copied.Done = take
	return &copied
}

// SubmitCommands implements op.CommandSubmitter, as the node does. It records the replies to the
// numbered writes.
func (b *faultBackend) SubmitCommands(c *op.Commands, places []uint32) {
	b.runtime.SubmitCommands(intercept(c, func(places []uint32) {
		for _, place := range places {
			cmd := &c.List[place]
			if cmd.Node = b.Name(); cmd.Session != nil && !cmd.Left && cmd.Err == nil {
				b.answers.note(handles.Session{ID: cmd.Session.ID, Number: cmd.Number}, cmd.Reply)
			}
		}
		c.Done.Finished(places)
	}), places)
}

// batches wraps a backend, including its support for batches. The wrapper can count the commands
// that run in batches. It can also corrupt the session fields of each command.
type batches struct {
	server.Backend

	ran   *atomic.Int64     // may be nil
	spoil func(*op.Command) // may be nil
}

func (b batches) SubmitCommands(c *op.Commands, places []uint32) {
	for _, place := range places {
		if cmd := &c.List[place]; b.spoil != nil && cmd.Session != nil {
			b.spoil(cmd)
		}
	}
	to, _ := b.Backend.(op.CommandSubmitter)
	to.SubmitCommands(intercept(c, func(places []uint32) {
		if b.ran != nil {
			b.ran.Add(int64(len(slices.DeleteFunc(slices.Clone(places), func(place uint32) bool { return c.List[place].Left }))))
		}
		c.Done.Finished(places)
	}), places)
}

// memoryTrouble returns the faults for a simulation on the memory store. The node never crashes or
// restarts.
func memoryTrouble(seed uint64) trouble {
	r := troubleOf(seed)
	return trouble{forgets: r.forgets, closes: r.closes, narrow: r.narrow, idles: r.idles, memory: true}
}

// TestStreamFaultsAtOnce is like TestStreamFaults, but on the memory store. Batches then finish
// at once, concurrently with operations that wait for evicted grains to load.
func TestStreamFaultsAtOnce(t *testing.T) {
	t.Parallel()
	var atOnce atomic.Int64
	t.Run("seeds", func(t *testing.T) {
		t.Parallel()
		eachSeed(t, tier.Size(15, 60), func(t *testing.T, seed uint64, _ bool) {
			t.Helper()
			b := breaks{backend: func(b server.Backend) server.Backend { return batches{Backend: b, ran: &atOnce} }}
			for _, wrong := range liveInBubble(t, seed, memoryTrouble(seed), b) {
				t.Error(wrong)
			}
		})
	})
	t.Cleanup(func() {
		if n := atOnce.Load(); n < 1000 && os.Getenv(seeds.Variable) == "" {
			t.Errorf("only %d commands were run at once", n)
		}
	})
}
