//go:build long

package server_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/handles"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/server"
)

// TestLargeRepliesOverTCP covers a client that reads nothing. The server must start only as
// many operations with large replies as the buffers of the server, the client and the kernel can
// hold.
func TestLargeRepliesOverTCP(t *testing.T) { overBoth(t, largeRepliesAreBounded) }

func largeRepliesAreBounded(t *testing.T, openStream streamOpener) {
	t.Helper()
	const (
		writeTimeout = time.Second
		asked        = 2000
		most         = 320 // each reply has 64 KiB, so 320 replies take 20 MiB
	)
	answer := answerLarge(make([]byte, 64<<10))
	var begun, last, before atomic.Int64 // the third variable counts the operations started before the first pause
	started := time.Now()
	s := start(t, &fake{answer: func(ctx context.Context, op *handles.Operation) error {
		now := int64(time.Since(started))
		if then := last.Swap(now); then != 0 && time.Duration(now-then) > writeTimeout/2 {
			before.CompareAndSwap(0, begun.Load())
		}
		begun.Add(1)
		return answer(ctx, op)
	}}, func(c *server.Config) { c.WriteTimeout = writeTimeout })
	k := openStream(t, s)
	k.send(readsOf(t, asked))
	for k.trySend(&quernv1.GrainServiceStreamRequest{}) == nil && time.Since(started) < testTimeout {
	}
	if n := begun.Load(); before.Load() == 0 {
		before.Store(n)
	}
	if n := before.Load(); n == 0 || n > most {
		t.Errorf("%d operations were begun for a client that reads nothing", n)
	}
}
