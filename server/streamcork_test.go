package server_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/quern-io/quern/handles"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// TestLongFrame checks that replies are not held back until the end of a slow frame, which would
// make the client assume that the node is dead.
func TestLongFrame(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	heard := make(chan struct{})
	turn := 0
	b := &fake{answer: func(context.Context, *handles.Operation) error {
		turn++
		switch turn {
		case 100:
			time.Sleep(200 * time.Millisecond)
		case 400:
			select {
			case <-heard:
			case <-ctx.Done():
				t.Error("no answer came before the end of the frame")
			}
		}
		return nil
	}}
	k := openStream(t, overFrames(t, start(t, b)))
	m := new(quernv1.GrainServiceStreamRequest)
	for id := range uint64(500) {
		m.Operations = append(m.Operations, addOf(t, id+1, fmt.Sprint("k", id)))
	}
	k.send(m)
	for n := 0; n < len(m.GetOperations()); {
		got := len(k.receive().GetReplies())
		if n == 0 && got > 0 {
			close(heard)
		}
		n += got
	}
	// Replies that complete after a slow frame are sent as well.
	k.send(&quernv1.GrainServiceStreamRequest{Operations: []*quernv1.StreamOperation{addOf(t, 1000, "last")}})
	for answers := 0; answers == 0; {
		answers = len(k.receive().GetReplies())
	}
}
