package client

import (
	"context"
	"errors"
	"io"
	"sync"
	"time"
	"unicode/utf8"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire"
	"github.com/quern-io/quern/internal/wire/invoke"
)

// silentWatch is how long a watch waits for an event or a heartbeat before it opens a
// new stream.
const silentWatch = 5 * invoke.WatchHeartbeat / 2

var (
	watchDesc      = grpc.StreamDesc{StreamName: "Watch", ServerStreams: true}
	errSilentWatch = failure.New(failure.Unreachable, "no event or heartbeat from the node for %v", silentWatch)
)

// Watch serves handles.Counter.Watch and similar methods, which programs call instead.
// The watch survives broken connections and node restarts, and
// continues until ctx is done.
//
// Audience: libraries.
func (c *Client) Watch(ctx context.Context, w *handles.Watch) error {
	if !utf8.ValidString(w.Key) {
		return failure.New(failure.InvalidKey, "the key is not valid UTF-8")
	}
	if c.conn == nil {
		return errNoCalls
	}
	return invoke.Rewatch(ctx, w, c.watchKnown, func(error) bool { return c.closed.Load() })
}

// watchKnown is like watchOnce, but handles token rotation. If the node rejects the watch's token
// and the client has since obtained a new token, watchKnown returns a retryable error.
func (c *Client) watchKnown(ctx context.Context, w *handles.Watch) error {
	before, _ := c.tokens.get()
	err := c.watchOnce(ctx, w)
	c.doubtAfter(err)
	if errors.Is(err, failure.Unauthenticated) {
		if now, _ := c.tokens.get(); now != before {
			return failure.Wrap(err, failure.Unreachable, "the token was replaced")
		}
	}
	return err
}

// watchOnce runs a watch on one gRPC stream until that stream ends.
func (c *Client) watchOnce(ctx context.Context, w *handles.Watch) error {
	ctx, done := c.untilMove(ctx)
	defer done()
	ctx, cancel := context.WithCancelCause(ctx)
	silence := time.AfterFunc(silentWatch, func() { cancel(errSilentWatch) })
	var reader sync.WaitGroup
	defer silence.Stop()
	defer reader.Wait()
	defer cancel(nil)
	w.Origin = handles.Origin{}
	stream, err := c.openWatch(ctx, w)
	if err != nil {
		return c.watchFailure(ctx, err)
	}
	last := watchSlot{wake: make(chan struct{}, 1)}
	reader.Go(func() {
		from := handles.Origin{}
		for {
			m := w.Method.Message()
			err := stream.RecvMsg(m)
			if from.Node == "" && err == nil {
				header, _ := stream.Header() // does not block: the header precedes the message
				from = origin(header)
			}
			last.put(from, m, err)
			if err != nil {
				return
			}
			silence.Reset(silentWatch)
		}
	})
	for {
		from, e, err := last.take()
		if err != nil {
			return c.watchFailure(ctx, err)
		}
		w.Origin, w.Origin.Epoch = from, e.Message().GetEpoch()
		if err := w.Each(e); err != nil {
			return err
		}
	}
}

// watchSlot holds only the latest event, so that a slow reader does not build up a backlog.
type watchSlot struct {
	mu    sync.Mutex // guards all fields except wake
	from  handles.Origin
	event *invoke.Event
	err   error
	wake  chan struct{} // buffer of one
}

func (s *watchSlot) put(from handles.Origin, m invoke.WatchMessage, err error) {
	e := invoke.NewEvent(m)
	s.mu.Lock()
	s.from = from
	switch {
	case err != nil:
		s.err = err
	case e.After(s.event):
		s.event = e
	}
	s.mu.Unlock()
	select {
	case s.wake <- struct{}{}:
	default:
	}
}

// take waits for a new event or for the end of the stream.
func (s *watchSlot) take() (handles.Origin, *invoke.Event, error) {
	for {
		s.mu.Lock()
		from, e, err := s.from, s.event, s.err
		s.event = nil
		s.mu.Unlock()
		switch {
		case e != nil:
			return from, e, nil
		case err != nil:
			return from, nil, err
		}
		<-s.wake // the reader signals wake when the stream ends
	}
}

func (c *Client) openWatch(ctx context.Context, w *handles.Watch) (grpc.ClientStream, error) {
	stream, err := c.conn.NewStream(c.toCluster(ctx), &watchDesc, w.Method.Procedure,
		grpc.WaitForReady(true), grpc.MaxCallRecvMsgSize(c.options.MaxMessageBytes))
	if err != nil {
		return nil, err
	}
	if err := stream.SendMsg(w.Method.Request(w.Key)); err != nil && !errors.Is(err, io.EOF) {
		return nil, err
	}
	if err := stream.CloseSend(); err != nil {
		return nil, err
	}
	return stream, nil
}

// watchFailure converts the error that ended a watch stream. Any error other than a node's
// rejection becomes UNREACHABLE, because a watch changes nothing.
func (c *Client) watchFailure(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return invoke.WatchEnded(ctx)
	}
	st := status.Convert(err)
	if e, ok := wire.FromStatus(st); ok && e.Reason != failure.Canceled {
		return e
	}
	if st.Code() == codes.Unimplemented {
		// A Quern node would have included a reason. The peer is therefore either a different kind
		// of server, which is not worth waiting for, or a proxy with a temporary problem. Return
		// OUTCOME_UNKNOWN, so that the watch is restarted only if the watch has already delivered
		// an event.
		return failure.Wrap(err, failure.OutcomeUnknown, "no Quern node responds at %s: %s", c.addrs, st.Message())
	}
	return failure.Wrap(&unreachable{err: err}, failure.Unreachable, "the stream from %s broke: %s", c.addrs, st.Message())
}
