package stream

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/callinfo"
	"github.com/quern-io/quern/internal/op"
	"github.com/quern-io/quern/internal/tracing"
	"github.com/quern-io/quern/server/internal/admit"
)

// interceptingBackend is the backend of the streams if the server has an interceptor. An interceptor
// may block, so each operation of a client gets its own goroutine. The type hides the backend's
// methods for lists and batches, so streams submit every operation separately.
type interceptingBackend struct {
	Backend

	intercept admit.Interceptor
	peers     Peer // nil for a standalone node
	// life is the parent of the contexts of all interceptors, and end cancels it.
	life context.Context // operations on a stream have no context of their own
	end  context.CancelFunc
	// running counts the goroutines of the interceptors.
	running sync.WaitGroup
}

// CancelInterceptors cancels the contexts of the interceptors. It does not wait for their operations,
// which may end only when the backend stops.
func (g *Service) CancelInterceptors() {
	if g.intercepting != nil {
		g.intercepting.end()
	}
}

// interceptorGrace is how long an interceptor may keep running after its operation has ended.
const interceptorGrace = 5 * time.Second

var errInterceptorHangs = fmt.Errorf("server: an interceptor is still running %v after its context has ended", interceptorGrace)

// AwaitInterceptors implements server.Server.AwaitInterceptors.
func (g *Service) AwaitInterceptors() error {
	if g.intercepting == nil {
		return nil
	}
	returned := make(chan struct{})
	go func() {
		g.intercepting.running.Wait()
		close(returned)
	}()
	grace := time.NewTimer(interceptorGrace)
	defer grace.Stop()
	select {
	case <-returned:
		return nil
	case <-grace.C:
		return errInterceptorHangs
	}
}

// forwarded reports whether an operation comes from another node, which has intercepted it. A stream
// refuses hops from a client that may not act as a node.
func (b *interceptingBackend) forwarded(o *handles.Operation) bool {
	return b.peers != nil && o.Passage.Hops > 0
}

// Submit implements op.Submitter.
func (b *interceptingBackend) Submit(o *handles.Operation, deadline time.Time, done op.Completer) {
	if b.forwarded(o) {
		b.Backend.Submit(o, deadline, done)
		return
	}
	b.start(&interceptedOp{op: o, deadline: deadline}, done)
}

// SubmitWait implements Backend.
func (b *interceptingBackend) SubmitWait(o *handles.Operation, deadline time.Time, done op.Completer) (cancel func(final bool)) {
	if b.forwarded(o) {
		return b.Backend.SubmitWait(o, deadline, done)
	}
	end := b.start(&interceptedOp{op: o, deadline: deadline, waits: true}, done)
	return func(final bool) {
		if final {
			end(nil)
		} else {
			end(errMayRetry)
		}
	}
}

// errMayRetry is the cause with which an operation is canceled if its client may retry it.
var errMayRetry = errors.New("server: the client has left, but may retry the operation")

// start runs an operation through the interceptor, and returns a function that cancels it.
func (b *interceptingBackend) start(i *interceptedOp, done op.Completer) context.CancelCauseFunc {
	ctx, end := context.WithCancelCause(b.life)
	i.backend, i.ended = b, make(chan struct{})
	i.op.Passage.Request = nil // the bytes belong to the stream's frame
	b.running.Go(func() {
		var err error = errInterceptorExited
		defer func() {
			end(nil)
			done.Completed(i.epoch, err)
		}()
		within := callinfo.With(ctx, i.op.Info)
		if !i.deadline.IsZero() {
			var cancel context.CancelFunc
			within, cancel = context.WithDeadline(within, i.deadline)
			defer cancel()
		}
		err = b.intercept(tracing.JoinUnsampled(within, i.op.Info), admit.TargetOf(i.op), i.run)
	})
	return end
}

var errInterceptorExited = failure.New(failure.Internal, "an interceptor ended its goroutine; the operation may have been applied")

// interceptedOp is an operation of a stream that passes through the interceptor.
type interceptedOp struct {
	backend  *interceptingBackend
	op       *handles.Operation
	deadline time.Time
	waits    bool // the operation was submitted with SubmitWait

	ended chan struct{} // closed once the fields below are set
	epoch uint64
	err   error
}

// run submits the operation and returns its result. It always waits for that result, even if ctx
// ends, because the stream reuses the operation's memory afterwards.
func (i *interceptedOp) run(ctx context.Context) error {
	i.op.Info = callinfo.From(ctx)
	i.deadline, _ = ctx.Deadline()
	if !i.waits {
		i.backend.Backend.Submit(i.op, i.deadline, i)
	} else if cancel := i.backend.Backend.SubmitWait(i.op, i.deadline, i); cancel != nil {
		defer context.AfterFunc(ctx, func() { cancel(!errors.Is(context.Cause(ctx), errMayRetry)) })()
	}
	<-i.ended
	if errors.Is(i.err, failure.Canceled) && errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return failure.Wrap(ctx.Err(), failure.DeadlineExceeded, "deadline exceeded before the reply was ready")
	}
	return i.err
}

// Completed implements op.Completer.
func (i *interceptedOp) Completed(epoch uint64, err error) {
	if peers := i.backend.peers; err != nil && peers != nil {
		if err = peers.Again(i.op, i.deadline, i, err); err == nil {
			return
		}
	}
	i.op.Passage.Reply = bytes.Clone(i.op.Passage.Reply) // a forwarded reply is valid only until Completed returns
	i.epoch, i.err = epoch, err
	close(i.ended)
}
