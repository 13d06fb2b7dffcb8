package server_test

import (
	"context"
	"testing"
	"testing/synctest"

	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/server"
)

// TestLargeRepliesAreBounded covers a client that reads nothing. The server must start only as
// many operations with large replies as its buffers can hold.
func TestLargeRepliesAreBounded(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const asked, most = 2000, 256 // each reply has 64 KiB, so 256 replies take 16 MiB
		b := &fake{answer: answerLarge(make([]byte, 64<<10))}
		openInMemory(t, b).send(readsOf(t, asked))
		synctest.Wait()
		if n := b.calls.Load(); n == 0 || n > most {
			t.Errorf("%d operations were begun for a client that reads nothing", n)
		}
	})
}

// openInMemory opens a stream to a new server, for a test in a bubble.
func openInMemory(t *testing.T, b server.Backend) *testStream {
	t.Helper()
	f := &frames{up: make(chan []byte), down: make(chan []byte, 1)}
	f.ctx, f.end = context.WithCancel(t.Context())
	s := start(t, b, func(c *server.Config) { c.Listen, c.HTTP = "", "" })
	go func() { _ = s.ServeStream(f) }()
	return openStream(t, f)
}

// TestLargeRepliesToCome is like TestLargeRepliesAreBounded for reads that the backend completes
// later. Without a limit on such reads, a client that reads nothing could make the node hold the
// replies to all of those reads.
func TestLargeRepliesToCome(t *testing.T) { overBoth(t, largeRepliesToCome) }

func largeRepliesToCome(t *testing.T, openStream streamOpener) {
	t.Helper()
	const asked, most = 2000, 256 // each reply has 64 KiB, so 256 replies take 16 MiB
	b := newHeldBackend()
	k := openStream(t, start(t, b))
	reads := readsOf(t, asked)
	// An operation with an unknown method fails immediately. Its error is sent when the server's
	// reader blocks or finishes the frame.
	reads.Operations = append([]*quernv1.StreamOperation{{Id: asked + 1, Method: 3}}, reads.Operations...)
	k.send(reads)
	_ = k.receive()
	b.mu.Lock()
	begun := len(b.held)
	b.mu.Unlock()
	if begun > most {
		t.Errorf("%d reads were begun", begun)
	}
	for range asked {
		b.take(1)[0].answer(3)
	}
}
