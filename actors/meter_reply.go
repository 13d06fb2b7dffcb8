package actors

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/actors/internal/meter"
)

// This file measures the time from the arrival of a call to its reply, for the runs that are timed.

// timedReply is a timed run whose call has not been answered yet.
type timedReply struct {
	series *meter.Series
	weight float64
}

// awaitReply records the reply time of a run when its call or its command is answered.
func (c *call) awaitReply(t timedReply) {
	if len(c.slices) == 0 {
		c.timed = append(c.timed, t)
		return
	}
	p := c.slices[0]
	p.batch.timed.add(timedCommand{timedReply: t, slice: p.from})
}

// timeFrom makes the call's reply time count from the given time, unless the call has an earlier
// start. The call does not become a sample of the node's activity.
func (c *call) timeFrom(now time.Duration) {
	if c.began == 0 && len(c.slices) == 0 { // a batch has its own start
		c.began, c.represents = now, 0
	}
}

// noteWait starts the reply time of a call that has to wait for its grain. Reading the clock costs
// little compared with such a wait.
func (c *call) noteWait() {
	if c.userCode && c.began == 0 && c.work == nil {
		c.timeFrom(time.Since(clockOrigin))
	}
}

// replied records the reply time of the call's timed runs.
func (c *call) replied(took time.Duration) {
	for _, t := range c.timed {
		t.series.Replied(took, t.weight)
	}
	c.timed = c.timed[:0]
}

// timedCommands holds the timed runs of a batch that have not been answered yet. Its methods may be
// called concurrently once the batch has begun.
type timedCommands struct {
	arrived time.Duration // since clockOrigin
	pending atomic.Bool   // the field list is not empty

	mu   sync.Mutex // protects the field list
	list []timedCommand
}

// timedCommand is a timed run, or the span of a command that waits for its commit.
type timedCommand struct {
	timedReply

	endSpan func() // nil for a timed run
	slice   uint32 // the position in commandBatch.places at which the command's slice starts
}

func (ts *timedCommands) begin() { ts.arrived = time.Since(clockOrigin) }

func (ts *timedCommands) add(t timedCommand) {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	ts.list = append(ts.list, t)
	ts.pending.Store(true)
}

// replied records the reply time of the timed runs in the slices that start in the given range.
func (ts *timedCommands) replied(from, to uint32) {
	if !ts.pending.Load() {
		return
	}
	took := time.Since(clockOrigin) - ts.arrived
	ts.mu.Lock()
	defer ts.mu.Unlock()
	ts.list = slices.DeleteFunc(ts.list, func(t timedCommand) bool {
		answered := from <= t.slice && t.slice < to
		if answered && t.endSpan != nil {
			t.endSpan()
		} else if answered {
			t.series.Replied(took, t.weight)
		}
		return answered
	})
	ts.pending.Store(len(ts.list) > 0)
}
