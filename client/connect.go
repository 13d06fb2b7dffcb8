package client

import (
	"context"
	"errors"
	"fmt"
	"time"

	"google.golang.org/grpc"

	"github.com/quern-io/quern/internal/sys/backoff"
	"github.com/quern-io/quern/internal/wire"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

const (
	helloTimeout = 5 * time.Second
	// giveUpEvery is the interval at which waiting operations are checked against their retry
	// deadlines.
	giveUpEvery = 50 * time.Millisecond
)

// opener opens a stream to a node.
type opener func(ctx context.Context) (wire.Stream, error)

// dialled is the result of an attempt to open a stream.
type dialled struct {
	frames  wire.Stream
	hello   *quernv1.StreamHello
	unready bool // the node has said so with its hello
	err     error
}

// dial opens a stream and reads the node's hello message.
func (o opener) dial(ctx context.Context) dialled {
	f, err := o(ctx)
	if err != nil {
		return dialled{err: err}
	}
	late := time.AfterFunc(helloTimeout, f.Close)
	first, err := greet(f)
	late.Stop()
	if err != nil {
		f.Close()
		return dialled{err: err}
	}
	return dialled{frames: f, hello: first.GetHello(), unready: first.Ready != nil && !first.GetReady()}
}

// maintain keeps the stream with the given index open until ctx is done. d is the result of the
// first attempt to open that stream.
func (e *engine) maintain(ctx context.Context, index int, open opener, d dialled) {
	pauses := backoff.New(minBackoff, maxBackoff)
	for ctx.Err() == nil {
		if d.err == nil {
			began := time.Now()
			d.err = e.runStream(ctx, index, d)
			if time.Since(began) > maxBackoff { // keep backing off if the stream broke immediately
				pauses.Reset()
			}
		} else {
			e.noteStranded(index)
		}
		e.expireWaiting()
		e.onDialError(d.err)
		if !e.waitRetry(ctx, pauses.Next()) {
			return
		}
		d = e.redial(ctx, open)
	}
}

// runStream runs a stream until it breaks.
func (e *engine) runStream(ctx context.Context, index int, d dialled) error {
	if err := e.verifyCluster(d.hello); err != nil {
		d.frames.Close()
		e.noteStranded(index)
		return err
	}
	st := newStream(e, index, d.frames, d.hello)
	st.sendToken()
	e.mu.Lock()
	st.Ready(!d.unready)
	e.onConnect(st)
	e.mu.Unlock()
	if hook := e.options.Hooks.Connected; hook != nil {
		hook(d.hello.GetNode())
	}
	err := st.run(ctx)
	e.mu.Lock()
	e.onDisconnect(st, err)
	e.mu.Unlock()
	if hook := e.options.Hooks.Disconnected; hook != nil {
		hook(err)
	}
	return err
}

// verifyCluster returns an error if the node belongs to a different cluster. Such a node may have
// taken over the address of a former member, and would apply any operation that it is sent. A
// store that was recovered from one of its replicas counts as the same cluster. The sessions in
// such a store are consistent with the grains' states, so a retried call is either applied exactly
// once, or rejected because the store does not know the call's session.
func (e *engine) verifyCluster(hello *quernv1.StreamHello) error {
	switch {
	case hello.GetShards() != e.shards:
		return fmt.Errorf("client: %s has %d shards instead of %d; it belongs to another cluster", hello.GetNode(), hello.GetShards(), e.shards)
	case len(e.cluster) > 0 && !wire.SameLineage(hello.GetClusterId(), e.cluster):
		return fmt.Errorf("client: %s belongs to another cluster: its id is %x instead of %x", hello.GetNode(), hello.GetClusterId(), e.cluster)
	default:
		return nil
	}
}

// onDialError records why no stream is open.
func (e *engine) onDialError(err error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.anyStream() != nil {
		return // another stream is still open
	}
	e.dialErr = err
	if e.options.Patience < 0 {
		e.failWaiting(func(c *call) error { return unreached(c, err) })
	}
}

// redial opens a stream. While redial waits for the stream, it fails the calls whose retry
// deadline passes.
func (e *engine) redial(ctx context.Context, open opener) dialled {
	ctx, cancel := context.WithCancel(ctx)
	result := make(chan dialled, 1)
	go func() { result <- open.dial(ctx) }()
	ticker := time.NewTicker(giveUpEvery)
	defer ticker.Stop()
	for {
		select {
		case d := <-result:
			if d.err != nil {
				cancel()
			} else {
				d.frames = &cancelling{d.frames, cancel}
			}
			return d
		case <-ticker.C:
			e.expireWaiting()
		}
	}
}

// cancelling is a stream that cancels its context when it is closed.
type cancelling struct {
	wire.Stream

	cancel context.CancelFunc
}

// Abandon implements abandoner.
func (c *cancelling) Abandon() {
	if a, ok := c.Stream.(abandoner); ok {
		a.Abandon()
	}
}

func (c *cancelling) Close() {
	c.Stream.Close()
	c.cancel()
}

// waitRetry waits before the next attempt to connect, and meanwhile fails the calls whose retry
// deadline passes. It returns false if ctx is done first.
func (e *engine) waitRetry(ctx context.Context, pause time.Duration) bool {
	end := time.NewTimer(pause)
	defer end.Stop()
	ticker := time.NewTicker(giveUpEvery)
	defer ticker.Stop()
	for {
		select {
		case <-end.C:
			return true
		case <-ticker.C:
			e.expireWaiting()
		case <-ctx.Done():
			return false
		}
	}
}

var streamDesc = grpc.StreamDesc{StreamName: "Stream", ServerStreams: true, ClientStreams: true}

// opener returns the function that opens the stream with the given index. That stream leads to one
// of the preferred addresses. The stream uses a plain TCP connection, or gRPC if Options.GRPC
// is set or the node does not support the framed protocol.
func (c *Client) opener(index int) opener {
	return func(ctx context.Context) (wire.Stream, error) {
		if c.options.GRPC {
			return c.openStream(ctx, c.channels[index])
		}
		f, err := c.openFramed(ctx, c.preference.Load().addrs...)
		if !errors.Is(err, wire.ErrUnsupported) {
			return f, err
		}
		f, failed := c.openStream(ctx, c.channels[index])
		if failed != nil {
			return nil, fmt.Errorf("%w (%w; %w)", errNoNode, failed, err)
		}
		return f, nil
	}
}

func (c *Client) openStream(ctx context.Context, ch *channel) (wire.Stream, error) {
	ctx, cancel := context.WithCancel(ctx)
	ch.Connect()
	stream, err := ch.NewStream(ctx, &streamDesc, quernv1.GrainService_Stream_FullMethodName,
		grpc.ForceCodecV2(wire.NewGRPCCodec()), grpc.MaxCallRecvMsgSize(c.options.MaxMessageBytes))
	if err != nil {
		cancel()
		if last := c.dials.last(); last != nil {
			err = errors.Join(last, err)
		}
		return nil, fmt.Errorf("client: open a stream to %s: %w", c.addrs, err)
	}
	return &grpcFrames{stream: stream, cancel: cancel, dialer: ch.dialer}, nil
}

// grpcFrames is a stream over gRPC.
type grpcFrames struct {
	stream grpc.ClientStream
	cancel context.CancelFunc
	dialer *dialer
}

func (f *grpcFrames) Context() context.Context { return f.stream.Context() }

func (f *grpcFrames) Send(b []byte) error {
	if err := f.stream.SendMsg(wire.NewGRPCFrame(b)); err != nil {
		// The error that actually ended the stream is reported to the reader goroutine.
		return fmt.Errorf("client: send a frame: %w", err)
	}
	return nil
}

func (f *grpcFrames) Recv() ([]byte, error) {
	var raw wire.GRPCFrame
	if err := f.stream.RecvMsg(&raw); err != nil {
		return nil, fmt.Errorf("client: the stream ended: %w", err)
	}
	return raw.Bytes, nil
}

func (f *grpcFrames) Close() { f.cancel() }

// Abandon implements abandoner.
func (f *grpcFrames) Abandon() { f.dialer.closeConn() }
