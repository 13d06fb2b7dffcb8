package wire

import (
	"google.golang.org/grpc/encoding"
	grpcproto "google.golang.org/grpc/encoding/proto"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/internal/values/codec"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// GRPCFrame is an encoded message that passes through gRPC unchanged.
type GRPCFrame struct {
	// Bytes belongs to gRPC in a frame that is being sent (see [NewGRPCFrame]), and to the
	// receiver in a frame that was received.
	Bytes []byte
}

// NewGRPCFrame copies b into a frame for sending. The frame uses a pooled buffer, which
// [GRPCCodec] releases after gRPC has sent the frame.
func NewGRPCFrame(b []byte) *GRPCFrame {
	return &GRPCFrame{Bytes: append((*mem.DefaultBufferPool().Get(len(b)))[:0], b...)}
}

// GRPCCodec is gRPC's protobuf codec, extended to pass a [GRPCFrame] through unchanged. GRPCCodec
// uses generated code for pages of grains, which are large and are produced only by nodes. It also avoids reflection
// for transactions, whose operations and results are slow to decode and encode that way.
type GRPCCodec struct{ encoding.CodecV2 }

// maxPooled is the largest size class of gRPC's buffer pool. All larger buffers share one list. If
// the first buffer of that list is too small, the pool allocates a new buffer and later keeps both,
// so a long series of large messages, such as an export, would fill the memory.
const maxPooled = 1 << 20

// NewGRPCCodec returns a GRPCCodec.
func NewGRPCCodec() GRPCCodec { return GRPCCodec{encoding.GetCodecV2(grpcproto.Name)} }

// page is a response with many grains.
type page interface {
	proto.Message
	SizeVT() int
	MarshalToSizedBufferVT(b []byte) (int, error)
	UnmarshalVT(b []byte) error
}

func asPage(v any) (p page, ok bool) {
	switch v.(type) {
	case *quernv1.KeyServiceListResponse, *quernv1.KeyServiceFindResponse, *quernv1.KeyServiceChangesResponse:
		p, ok = v.(page)
	}
	return p, ok
}

// Marshal implements encoding.CodecV2.
func (c GRPCCodec) Marshal(v any) (mem.BufferSlice, error) {
	if f, ok := v.(*GRPCFrame); ok {
		return mem.BufferSlice{mem.NewBuffer(&f.Bytes, mem.DefaultBufferPool())}, nil
	}
	if reply, ok := v.(*quernv1.TransactionServiceCommitResponse); ok {
		b, err := reply.MarshalVT()
		return mem.BufferSlice{mem.SliceBuffer(b)}, err
	}
	if page, ok := asPage(v); ok {
		b := mem.DefaultBufferPool().Get(page.SizeVT())
		_, err := page.MarshalToSizedBufferVT(*b)
		return mem.BufferSlice{mem.NewBuffer(b, mem.DefaultBufferPool())}, err
	}
	if page, ok := v.(*quernv1.TransferServiceExportResponse); ok { // see maxPooled
		b, err := proto.Marshal(page)
		return mem.BufferSlice{mem.SliceBuffer(b)}, err
	}
	return c.CodecV2.Marshal(v)
}

// Unmarshal implements encoding.CodecV2.
func (c GRPCCodec) Unmarshal(data mem.BufferSlice, v any) error {
	if f, ok := v.(*GRPCFrame); ok {
		f.Bytes = data.Materialize()
		return nil
	}
	if data.Len() > maxPooled {
		data = mem.BufferSlice{mem.SliceBuffer(data.Materialize())}
	}
	if page, ok := asPage(v); ok {
		proto.Reset(page)
		b := data.MaterializeToBuffer(mem.DefaultBufferPool())
		defer b.Free()
		return page.UnmarshalVT(b.ReadOnlyData())
	}
	if request, ok := v.(*quernv1.TransactionServiceCommitRequest); ok {
		b := data.MaterializeToBuffer(mem.DefaultBufferPool())
		defer b.Free()
		return new(codec.TransactionDecoder).Decode(b.ReadOnlyData(), request)
	}
	return c.CodecV2.Unmarshal(data, v)
}
