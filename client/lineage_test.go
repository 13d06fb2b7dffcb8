package client_test

import (
	"errors"
	"testing"
	"testing/synctest"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/wire"
)

// TestClusterAtTheAddressChanges breaks a stream while a write is in flight, and then serves a
// different store at the same address.
func TestClusterAtTheAddressChanges(t *testing.T) {
	t.Parallel()
	first := [16]byte{1, 2, 3}
	recovered := wire.SuccessorID(wire.SuccessorID(first))
	for name, test := range map[string]struct {
		id []byte
		// answer replies to the resent write. It is nil if the node must not receive the
		// write.
		answer func(*testing.T, *fakeStream, uint64)
		want   error
	}{
		"recovered with the session": {recovered[:], func(t *testing.T, s *fakeStream, number uint64) {
			t.Helper()
			o := s.operation(sessionTwo)
			if o.GetNumber() != number {
				t.Errorf("the write is repeated under number %d, want %d", o.GetNumber(), number)
			}
			s.value(o, 2)
		}, nil},
		"recovered without the session": {recovered[:], func(_ *testing.T, s *fakeStream, _ uint64) {
			s.refuse(s.operation(sessionTwo), expired)
		}, failure.OutcomeUnknown},
		"unrelated cluster": {make([]byte, 16), nil, failure.OutcomeUnknown},
		"single node":       {nil, nil, failure.OutcomeUnknown},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				g := newFakeNode(t)
				g.cluster = first[:]
				c, s := g.dial(client.Options{})
				got := add(c, t.Context())
				s.value(s.operation(sessionOne), 1)
				<-got
				got = add(c, t.Context())
				inFlight := s.operation(sessionOne)
				g.mu.Lock()
				g.cluster = test.id
				g.mu.Unlock()
				s.Close()
				s = <-g.streams
				if test.answer != nil {
					test.answer(t, s, inFlight.GetNumber())
				}
				if r := <-got; !errors.Is(r.err, test.want) {
					t.Errorf("got %v, want %v", r, test.want)
				}
				if test.answer == nil && len(s.in) > 0 {
					t.Errorf("the node got %v", <-s.in)
				}
				end(c, s)
			})
		})
	}
}
