package actors

import (
	"time"

	"github.com/quern-io/quern/actors/internal/meter"
)

// This file measures the time from the arrival of a call to its reply, for the runs that are timed.

// awaitReply records the reply time of a run when its call or its command is answered.
func (c *call) awaitReply(t meter.TimedRun) {
	if len(c.slices) == 0 {
		c.timed = append(c.timed, t)
		return
	}
	p := c.slices[0]
	p.batch.timed.AddRun(p.from, t)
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
		t.Series.Replied(took, t.Weight)
	}
	c.timed = c.timed[:0]
}
