package stream

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/observe/tracing"
	"github.com/quern-io/quern/internal/values/codec"
	"github.com/quern-io/quern/internal/wire/callinfo"
	"github.com/quern-io/quern/internal/wire/op"
	"github.com/quern-io/quern/keyspace"
	"github.com/quern-io/quern/server/internal/admit"
)

// interceptors holds the goroutines on which the operations of streams pass through the interceptor.
// An interceptor may block, so each operation needs its own. The goroutines are reused, because a
// new one would have to grow its stack.
type interceptors struct {
	// life is the parent of the contexts of all interceptors, and end cancels it.
	life context.Context // operations on a stream have no context of their own
	end  context.CancelFunc
	// running counts the goroutines of the interceptors.
	running sync.WaitGroup

	mu   sync.Mutex     // guards the field idle
	idle []*interceptor // at most idleInterceptors; empty once life has ended
}

const idleInterceptors = 1024

// CancelInterceptors cancels the contexts of the interceptors. It does not wait for their operations,
// which may end only when the backend stops.
func (g *Service) CancelInterceptors() {
	all := &g.interceptors
	all.end()
	all.mu.Lock()
	defer all.mu.Unlock()
	for _, i := range all.idle {
		close(i.calls)
	}
	all.idle = nil
}

// interceptorGrace is how long an interceptor may keep running after its operation has ended.
const interceptorGrace = 5 * time.Second

var errInterceptorHangs = fmt.Errorf("server: an interceptor is still running %v after its context has ended", interceptorGrace)

// AwaitInterceptors implements server.Server.AwaitInterceptors.
func (g *Service) AwaitInterceptors() error {
	returned := make(chan struct{})
	go func() {
		g.interceptors.running.Wait()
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

// take returns an idle goroutine, or starts one.
func (all *interceptors) take() *interceptor {
	all.mu.Lock()
	defer all.mu.Unlock()
	if n := len(all.idle); n > 0 {
		i := all.idle[n-1]
		all.idle = all.idle[:n-1]
		return i
	}
	i := &interceptor{calls: make(chan interceptedCall, 1), ended: make(chan struct{}, 1)}
	all.running.Go(func() {
		next := i.next
		for i.interceptedCall = range i.calls {
			i.run(next)
			if i.busy || !all.keep(i) {
				return
			}
		}
	})
	return i
}

// keep makes a goroutine idle, or returns false if the goroutine must exit.
func (all *interceptors) keep(i *interceptor) bool {
	i.interceptedCall = interceptedCall{}
	all.mu.Lock()
	defer all.mu.Unlock()
	if len(all.idle) == idleInterceptors || all.life.Err() != nil {
		return false
	}
	all.idle = append(all.idle, i)
	return true
}

var (
	// errMayRetry is the cause with which an operation is canceled if its client may retry it.
	errMayRetry          = errors.New("server: the client has left, but may retry the operation")
	errInterceptorExited = failure.New(failure.Internal, "an interceptor ended its goroutine; the operation may have been applied")
)

// intercept runs an operation through the interceptor, and returns a function that cancels it.
func (s *stream) intercept(sub *submission) context.CancelCauseFunc {
	all := &s.service.interceptors
	ctx, end := context.WithCancelCause(all.life)
	sub.op.Passage.Request = nil // the bytes belong to the stream's frame
	call := interceptedCall{submission: sub, stream: s, ctx: ctx, end: end}
	if o, ok := sub.done.(*operation); ok && o.spec.large {
		call.large = o
	}
	all.take().calls <- call
	return end
}

// interceptor is a goroutine that passes one operation at a time through the interceptor.
type interceptor struct {
	interceptedCall

	calls          chan interceptedCall // capacity 1
	ended          chan struct{}        // capacity 1; signals that the backend has finished with the operation
	request, reply [256]byte            // the memory of a command's small messages
}

// interceptedCall is an operation that passes through the interceptor, and the backend's result.
type interceptedCall struct {
	*submission

	large  *operation // the operation, if its reply may be large
	stream *stream
	ctx    context.Context
	end    context.CancelCauseFunc
	busy   bool // the backend has the operation; stays set if the backend panics
	epoch  uint64
	err    error
}

// run calls the interceptor, and completes the operation.
func (i *interceptor) run(next func(context.Context) error) {
	var err error = errInterceptorExited
	defer func() {
		i.end(nil)
		i.done.Completed(i.epoch, err)
	}()
	ctx := i.ctx
	if info := i.op.Info; info != nil {
		ctx = tracing.JoinUnsampled(callinfo.With(ctx, info), info)
	}
	if !i.deadline.IsZero() {
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadline(ctx, i.deadline)
		defer cancel()
	}
	if !i.stream.service.intercepts(i.op.Passage.Hops) { // only a query gets here without an interceptor
		err = next(ctx)
		return
	}
	err = i.stream.service.control.Intercept(ctx, admit.TargetOf(&i.op), next)
}

// next submits the operation and returns its result. It always waits for that result, even if ctx
// ends, because the stream reuses the operation's memory afterwards.
func (i *interceptor) next(ctx context.Context) error {
	i.op.Info = callinfo.From(ctx)
	if i.isQuery() {
		return i.query(ctx)
	}
	i.busy = true
	i.deadline, _ = ctx.Deadline()
	backend := i.stream.service.backend
	if i.op.MayWait() {
		if cancel := backend.SubmitWait(&i.op, i.deadline, i); cancel != nil {
			defer context.AfterFunc(ctx, func() { cancel(!errors.Is(context.Cause(ctx), errMayRetry)) })()
		}
	} else if !i.runInBatch(ctx) {
		if err := i.reserve(ctx); err != nil {
			i.Completed(0, err)
		} else {
			backend.Submit(&i.op, i.deadline, i)
		}
	}
	<-i.ended
	i.busy = false
	if errors.Is(i.err, failure.Canceled) && errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return failure.Wrap(ctx.Err(), failure.DeadlineExceeded, "deadline exceeded before the reply was ready")
	}
	return i.err
}

// reserve reserves room for the reply of an operation that is submitted by itself.
func (i *interceptor) reserve(ctx context.Context) *failure.Error {
	if i.large == nil || i.large.reserved {
		return nil
	}
	s := i.stream
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.awaitReplyRoom(ctx); err != nil {
		return err
	}
	i.large.reserve()
	return nil
}

// runInBatch runs the operation as a command, and passes its result to i.Completed. It returns false
// if the operation has to be submitted by itself. The request is encoded again, so the command is
// exactly what the interceptor has allowed.
func (i *interceptor) runInBatch(ctx context.Context) bool {
	s, o := i.stream, &i.op
	if s.service.commands == nil || o.Method.Many || o.Session.SettledAhead != nil {
		return false
	}
	request, err := codec.Append(i.request[:0], o.Request)
	if err != nil {
		return false
	}
	cmd := &op.Command{Method: o.Method, Request: request, Info: o.Info, Shard: o.Origin.Shard, Reply: i.reply[:0]}
	cmd.Hash = uint16(keyspace.Shard(o.Key, keyspace.MaxShards))
	if o.Method.Write {
		cmd.Session, cmd.Number = i.session, o.Session.Number
		cmd.Settled, cmd.SettledOther = o.Session.Settled, o.Session.SettledOther
	}
	ran := s.runAllowed(ctx, cmd, i)
	o.Origin.Node = ran.Node
	switch {
	case ran.Left:
		o.Passage.MaybeApplied = ran.MaybeApplied
	case ran.Err != nil:
		i.Completed(ran.Epoch, ran.Err)
	default:
		o.Passage.Reply = ran.Reply
		i.Completed(ran.Epoch, nil)
	}
	return !ran.Left
}

// Completed implements op.Completer.
func (i *interceptor) Completed(epoch uint64, err error) {
	retried, err := i.stream.again(i.submission, i, err)
	if retried {
		return
	}
	if p := i.op.Passage; p.Reply != nil { // a forwarded reply is valid only until Completed returns
		p.Reply = append(i.reply[:0], p.Reply...)
	}
	i.epoch, i.err = epoch, err
	i.ended <- struct{}{}
}
