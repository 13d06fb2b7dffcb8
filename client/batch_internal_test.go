package client

import (
	"strconv"
	"testing"

	"github.com/quern-io/quern/handles"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// gathering returns an engine with an open session and one stream, on which n additions are
// pending.
func gathering(t *testing.T, n int) (*engine, *stream, *group) {
	t.Helper()
	e := &engine{shards: 1, owners: owners{last: make([]*handles.Origin, 1)}, openBatches: make([]openBatches, 1)}
	st := newStream(e, 0, nil, &quernv1.StreamHello{Window: 1 << 20, MaxFrameBytes: 1 << 20, Batches: true})
	s := &session{state: sessionOpen, id: "old", generation: 1}
	s.waits.reserved = 1
	e.streams, e.ownStreams, e.sessions = []*stream{st}, 1, []*session{s}
	return e, st, addsOf(t, e, n)
}

func addsOf(t *testing.T, e *engine, n int) *group {
	t.Helper()
	g := e.groups.get(n)
	for i := range n {
		op := &handles.Operation{Method: handles.CounterAdd, Key: strconv.Itoa(i), Request: &quernv1.CounterServiceAddRequest{Key: strconv.Itoa(i)}}
		if err := g.add(i, op, 1); err != nil {
			t.Fatal(err)
		}
		e.begin(&g.calls[i])
	}
	return g
}

// TestSessionReplacedWhileCallsGather checks that pending calls are numbered in the new session.
func TestSessionReplacedWhileCallsGather(t *testing.T) {
	t.Parallel()
	e, st, g := gathering(t, 3)
	s := e.sessions[0]
	s.forget()
	s.state, s.id = sessionOpen, "new"
	s.generation++
	st.announced.remove(0)
	for b := st.next(); b != nil; b = st.next() {
		if st.sessionIDs[0] != "new" {
			t.Errorf("a frame under the session %q", st.sessionIDs[0])
		}
	}
	b := g.calls[0].batch
	if b.first != 1 || b.generation != s.generation || len(b.calls) != 3 {
		t.Errorf("%d calls from the number %d on, generation %d", len(b.calls), b.first, b.generation)
	}
}

// TestBatchesAreBounded checks that a batch has at most batchCalls calls, and no more writes than
// fit in the session's window. The remaining writes wait until earlier numbers are settled.
func TestBatchesAreBounded(t *testing.T) {
	t.Parallel()
	e, st, g := gathering(t, 2*sessionWindow)
	st.nextAll()
	sent := 0
	for _, b := range st.inFlight {
		if len(b.calls) > batchCalls || b.writes != uint32(len(b.calls)) {
			t.Errorf("a batch of %d calls, %d writes", len(b.calls), b.writes)
		}
		sent += len(b.calls)
	}
	if sent != sessionWindow || st.outstanding != sessionWindow {
		t.Errorf("%d were sent, %d are outstanding, want %d", sent, st.outstanding, sessionWindow)
	}
	for _, b := range append([]*batch{}, st.inFlight...) {
		st.engine.onBatchReply(b, st, make([][]byte, len(b.calls)))
		st.release(b)
	}
	st.nextAll()
	if seq := e.sessions[0].nonBlocking; seq.last != 2*sessionWindow || g.remaining != sessionWindow {
		t.Errorf("the last number is %d, %d calls are unanswered", seq.last, g.remaining)
	}
}

// TestCallsThatLeaveTheirBatch checks that removing a call from any position of an unsent batch
// does not affect the other calls.
func TestCallsThatLeaveTheirBatch(t *testing.T) {
	t.Parallel()
	for leaver := range 3 {
		e, st, g := gathering(t, 3)
		e.abandon(&g.calls[leaver], errClosed)
		st.nextAll()
		b := st.inFlight[0]
		if len(b.calls) != 2 || b.first != 1 || b.writes != 2 || st.outstanding != 2 || e.sessions[0].nonBlocking.last != 2 {
			t.Errorf("%d left: %d calls from %d on, %d outstanding", leaver, len(b.calls), b.first, st.outstanding)
		}
	}
}

// nextAll discards all pending frames.
func (st *stream) nextAll() {
	frame := st.next()
	for frame != nil {
		frame = st.next()
	}
}
