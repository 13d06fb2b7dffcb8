package web

import (
	"context"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/server/internal/admit"
	"github.com/quern-io/quern/server/internal/listen"
)

// countedResponse is the http.ResponseWriter of a request that counts against the memory. It counts each write for as
// long as the client leaves it unread.
type countedResponse struct {
	http.ResponseWriter

	outflow *listen.Outflow

	mu       sync.Mutex // guards finished
	finished bool       // the handler has returned, so the writer must not be used
}

// serveCounted serves a request whose replies count against the memory.
func serveCounted(w http.ResponseWriter, r *http.Request, memory *listen.Memory, next http.Handler) {
	if strings.HasPrefix(r.URL.Path, "/quern.v1.CounterService/") { // the memory of the request covers its reply
		next.ServeHTTP(w, r)
		return
	}
	response := &countedResponse{ResponseWriter: w}
	response.outflow = memory.NewOutflow(response)
	defer response.finish()
	next.ServeHTTP(response, r.WithContext(listen.WithOutflow(r.Context(), response.outflow)))
}

func (c *countedResponse) finish() {
	c.outflow.Close()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.finished = true
}

// Write implements http.ResponseWriter.
func (c *countedResponse) Write(p []byte) (written int, _ error) {
	if len(p) <= listen.SmallReply {
		return c.ResponseWriter.Write(p)
	}
	held := c.outflow.Add(admit.ReplyCopies*len(p) - c.outflow.Bytes()) // the reply may be counted already
	defer c.outflow.Release(held)
	for chunk := range slices.Chunk(p, listen.WriteChunk) {
		n, err := c.ResponseWriter.Write(chunk)
		written += n
		if err != nil {
			return written, err
		}
		c.outflow.Progress()
	}
	return written, nil
}

// Unwrap returns the underlying writer, for use by http.ResponseController.
func (c *countedResponse) Unwrap() http.ResponseWriter { return c.ResponseWriter }

// Disconnect implements listen.Client. Only the server's own writer can fail a response in such a way that the
// client does not take a part for the whole.
func (c *countedResponse) Disconnect() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.finished {
		setDeadline(c.ResponseWriter, -time.Second)
	}
}

// reserveReply counts the reply to a read until it is released or its request ends, or returns the error to send instead.
func reserveReply(ctx context.Context, size int) (held int64, _ *failure.Error) {
	if size <= listen.LargeReply {
		return 0, nil
	}
	return listen.OutflowOf(ctx).Reserve(admit.ReplyCopies * size)
}
