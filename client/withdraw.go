package client

import (
	"time"

	"github.com/quern-io/quern/internal/wire"
)

// This file tells the nodes which commands the callers have given up, so that a busy node need not run them.

// withdrawEvery is the least time between two frames with withdrawals. A node throttles a client that sends more
// than 100 frames without operations per second.
const withdrawEvery = 20 * time.Millisecond

// withdrawLater makes the streams send withdrawals for the abandoned commands. The caller must hold mu.
func (e *engine) withdrawLater() {
	if e.withdrawing || e.closed {
		return
	}
	e.withdrawing = true
	e.after(withdrawEvery, nil, func() {
		e.withdrawing = false
		for _, st := range e.streams {
			if st != nil {
				st.withdraws = true
				st.wakeWriter()
			}
		}
	})
}

// encodeWithdrawals adds the withdrawals that fit to the frame. The frame must be finished before engine.mu is
// released, because a reply frees an id for another batch.
func (st *stream) encodeWithdrawals() {
	limit := min(fullFrame, int(st.hello.GetMaxFrameBytes())/2)
	st.withdraws = false
	for _, b := range st.inFlight {
		if b == nil {
			continue
		}
		for place, en := range b.entries {
			if en.of == nil || en.command().state != commandAbandoned || b.withdrawn[place] {
				continue
			}
			if len(st.out.last) >= limit {
				st.engine.withdrawLater()
				return
			}
			if b.withdrawn == nil {
				b.withdrawn = make(map[int]bool)
			}
			b.withdrawn[place] = true
			st.out.last = wire.AppendWithdrawal(st.out.last, b.id, uint32(place))
		}
	}
}
