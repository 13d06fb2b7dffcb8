package client

import (
	"math/rand/v2"
	"slices"
	"testing"
)

// queueRounds returns an engine without streams, in whose queue n rounds wait.
func queueRounds(n int) (*engine, []*round) {
	e := newEngine(Options{})
	e.shards, e.sessions = 1, make([]*session, 1)
	rounds := make([]*round, n)
	for i := range rounds {
		rounds[i] = e.rounds.get(1)
		e.submit(rounds[i])
	}
	return e, rounds
}

func TestCallersLeaveTheQueueInAnyOrder(t *testing.T) {
	t.Parallel()
	e, rounds := queueRounds(50)
	for len(rounds) > 0 {
		i := rand.IntN(len(rounds))
		e.abandonRound(rounds[i], errClosed)
		rounds = slices.Delete(rounds, i, i+1)
		var queued []*round
		for c := e.queue.first; c != nil; c = c.next {
			queued = append(queued, c.of)
		}
		if !slices.Equal(queued, rounds) {
			t.Fatalf("the queue has %v, want %v", queued, rounds)
		}
	}
	if e.queue != (callList{}) {
		t.Errorf("the empty queue is %+v", e.queue)
	}
}

// TestCallerLeavesTheQueueWithoutASearch breaks the chain in front of a call. With a search for each timeout, a backlog
// would hold the engine's mutex for so long that all other calls would time out too.
func TestCallerLeavesTheQueueWithoutASearch(t *testing.T) {
	t.Parallel()
	e, rounds := queueRounds(4)
	e.queue.first.next = nil
	e.abandonRound(rounds[2], errClosed)
	if rounds[1].call(0).next != rounds[3].call(0) {
		t.Error("the call is still in the queue")
	}
}
