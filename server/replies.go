package server

import (
	"context"
	"runtime"
	"sync/atomic"

	"google.golang.org/grpc"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/values/codec"
	"github.com/quern-io/quern/internal/wire/invoke"
	"github.com/quern-io/quern/server/internal/admit"
	"github.com/quern-io/quern/server/internal/listen"
)

// gRPC queues a message and lets its handler return, however long the client takes to read. The only sign that the
// message has left is that its buffer returns to its pool, so each counted message poses as the pool of its buffer.

// countedMessage is a message that counts against the memory until gRPC has sent it.
type countedMessage struct {
	message any
	hold    *replyHold
	encoded mem.BufferSlice // set by grpcCodec
}

// replyHold is the memory of a countedMessage.
type replyHold struct {
	outflow *listen.Outflow
	held    atomic.Int64
}

// release may be called more than once.
func (h *replyHold) release() { h.outflow.Release(h.held.Swap(0)) }

func newCountedMessage(message any, outflow *listen.Outflow, held int64) *countedMessage {
	m := &countedMessage{message: message, hold: &replyHold{outflow: outflow}}
	m.hold.held.Store(held)
	runtime.AddCleanup(m, (*replyHold).release, m.hold) // gRPC never frees a message that it gets just after a cancellation
	return m
}

// marshal encodes the message into a buffer whose pool is m.
func (m *countedMessage) marshal(c grpcCodec) (_ mem.BufferSlice, err error) {
	m.encoded, err = c.Marshal(m.message)
	m.message = nil
	if err != nil {
		m.hold.release()
		return nil, err
	}
	data := m.encoded[0].ReadOnlyData() // all our codecs return one buffer
	return mem.BufferSlice{mem.NewBuffer(&data, m)}, nil
}

// Get implements mem.BufferPool. gRPC does not call it.
func (*countedMessage) Get(length int) *[]byte { return new(make([]byte, length)) }

// Put implements mem.BufferPool.
func (m *countedMessage) Put(*[]byte) {
	m.encoded.Free()
	m.hold.release()
}

// hasSmallReplies reports whether all replies of a method have at most listen.SmallReply bytes.
func hasSmallReplies(m *handles.Method) bool { return m.Kind == invoke.KindCounter && !m.Many }

// sendUncompressed keeps gRPC from compressing the replies to a compressed request, because it would then free their
// buffers at once, and queue copies. It must be called before the headers are sent.
func sendUncompressed(ctx context.Context) {
	call, ok := grpc.ServerTransportStreamFromContext(ctx).(interface{ SendCompress() string })
	if ok && call.SendCompress() != "" {
		_ = grpc.SetSendCompressor(ctx, encoding.Identity) // fails only if the call has ended
	}
}

// countReply returns what gRPC must send for the reply to a call. If the call was a read, that may be an error.
func countReply(ctx context.Context, e *admit.Endpoint, reply any, read bool) (any, error) {
	size := sizeOf(reply)
	if !read || size <= listen.LargeReply {
		return countMessage(ctx, reply, size), nil
	}
	outflow := listen.OutflowOf(ctx)
	held, refused := outflow.Reserve(size)
	if refused != nil {
		return nil, e.Refuse(ctx, refused)
	}
	return newCountedMessage(reply, outflow, held), nil
}

// countMessage returns what gRPC must send for a message that cannot be refused.
func countMessage(ctx context.Context, message any, size int) any {
	if size <= listen.SmallReply {
		return message
	}
	outflow := listen.OutflowOf(ctx)
	return newCountedMessage(message, outflow, outflow.Add(size))
}

// countedSend returns the function that sends the messages of a watch.
func countedSend(call grpc.ServerStream) func(any) error {
	ctx := call.Context()
	sendUncompressed(ctx)
	return func(message any) error { return call.SendMsg(countMessage(ctx, message, sizeOf(message))) }
}

func sizeOf(message any) int {
	if raw, ok := message.(*rawMessage); ok {
		return len(raw.bytes)
	}
	m, _ := message.(proto.Message)
	return codec.Size(m)
}
