package replicated

import (
	"encoding/binary"
	"slices"
	"sync/atomic"

	"go.etcd.io/raft/v3"
)

// barrier lets a caller wait until this replica has applied every entry that was committed when the
// wait began. A majority must confirm which entries those are. The channel in the field "done" is
// closed when the wait is over.
type barrier struct {
	done      chan struct{}
	abandoned atomic.Bool // the caller has stopped waiting
}

func newBarrier() *barrier { return &barrier{done: make(chan struct{})} }

// barriers sends the leader one ReadIndex request at a time (Raft thesis 6.4). Each request serves
// all barriers that arrived before the request was sent.
type barriers struct {
	waiting []*barrier
	asked   []*barrier
	// question is the id of the request in flight, which serves the barriers in the field named
	// "asked". The id starts at a random value, so that responses meant for an earlier process are
	// ignored. It may wrap, because it is only compared for equality.
	question   uint64
	idleTicks  int // ticks since the request was sent
	catchingUp []applyWait
}

// applyWait holds barriers that wait for this replica to apply the log up to index.
type applyWait struct {
	index    uint64
	barriers []*barrier
}

// askTicks is the number of ticks after which an unanswered request is sent again.
const askTicks = 3

// ask sends the next request, unless a request is already in flight.
func (bs *barriers) ask(raw *raft.RawNode) {
	if len(bs.asked) > 0 {
		return
	}
	bs.waiting = stillWaiting(bs.waiting)
	if len(bs.waiting) == 0 {
		return
	}
	bs.asked, bs.waiting = bs.waiting, nil
	bs.question++
	bs.askAgain(raw)
}

func (bs *barriers) askAgain(raw *raft.RawNode) {
	bs.idleTicks = 0
	raw.ReadIndex(binary.LittleEndian.AppendUint64(nil, bs.question))
}

// tick resends a request that has had no response.
func (bs *barriers) tick(raw *raft.RawNode) {
	bs.asked = stillWaiting(bs.asked)
	if len(bs.asked) == 0 {
		return
	}
	bs.idleTicks++
	if bs.idleTicks >= askTicks {
		bs.askAgain(raw)
	}
}

// answered handles a response to the request. The second argument is this replica's applied index.
func (bs *barriers) answered(s raft.ReadState, applied uint64) {
	if len(s.RequestCtx) != 8 || binary.LittleEndian.Uint64(s.RequestCtx) != bs.question || len(bs.asked) == 0 {
		return
	}
	bs.catchingUp = append(bs.catchingUp, applyWait{s.Index, bs.asked})
	bs.asked = nil
	bs.reached(applied)
}

// reached releases the barriers whose index is at most the given applied index.
func (bs *barriers) reached(applied uint64) {
	for len(bs.catchingUp) > 0 && bs.catchingUp[0].index <= applied {
		for _, b := range bs.catchingUp[0].barriers {
			close(b.done)
		}
		bs.catchingUp[0] = applyWait{}
		bs.catchingUp = bs.catchingUp[1:]
	}
}

func stillWaiting(all []*barrier) []*barrier {
	return slices.DeleteFunc(all, func(b *barrier) bool { return b.abandoned.Load() })
}
