package codec_test

import (
	"bytes"
	"math"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/quern-io/quern/internal/values/codec"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// messages returns several messages that have generated codecs, and one message that has none.
func messages() []proto.Message {
	return []proto.Message{
		&quernv1.CounterServiceAddRequest{},
		&quernv1.CounterServiceAddRequest{Key: "ä", IdempotencyKey: "once", Delta: new(int64(0)), Min: new(int64(math.MinInt64)), Max: new(int64(math.MaxInt64)), Saturate: true},
		&quernv1.CounterServiceAddRequest{Key: "a", Delta: new(int64(1)), Guard: &quernv1.Guard{Lock: "l", Token: 7}},
		&quernv1.CounterServiceAddResponse{Value: -7, Applied: 300},
		&quernv1.CounterServiceGetRequest{Key: "key"},
		&quernv1.CounterServiceGetResponse{Value: 1, Ttl: durationpb.New(1)},
		&quernv1.CounterServiceSetRequest{Key: "a", Value: -1},
		&quernv1.CounterServiceSetResponse{Value: 1 << 40, Applied: -1},
		&quernv1.MapServicePutRequest{Key: "k", Value: bytes.Repeat([]byte{0xff}, 300), IfVersion: new(uint64(0)), IfAbsent: true, Ttl: durationpb.New(-1)},
		&quernv1.MapServicePutResponse{Version: math.MaxUint64, Found: true},
		&quernv1.MapServiceGetRequest{Key: "key"},
		&quernv1.MapServiceGetResponse{Value: []byte{0xff}, Text: new("v"), Version: 1 << 63, Found: true, Ttl: durationpb.New(1)},
		&quernv1.GrainCommand{Key: "k", Kind: "Account", Method: "Deposit", Request: []byte{1, 0xff}, Encoding: quernv1.Encoding_ENCODING_JSON, Strict: true},
		&quernv1.GrainReply{Reply: []byte("{}"), Encoding: quernv1.Encoding_ENCODING_PROTO},
		&quernv1.LockServiceGetRequest{Key: "k"},
	}
}

// TestIsProto checks that the package encodes and decodes exactly as package proto does.
func TestIsProto(t *testing.T) {
	t.Parallel()
	for _, m := range messages() {
		want, err := proto.Marshal(m)
		if err != nil {
			t.Fatal(err)
		}
		got, err := codec.Append([]byte("head"), m)
		if err != nil || !bytes.Equal(got, append([]byte("head"), want...)) {
			t.Errorf("%T{%v}: %x, %v; want %x", m, m, got, err, want)
		}
		for _, used := range messages() {
			if used.ProtoReflect().Type() != m.ProtoReflect().Type() {
				continue
			}
			if err := codec.Unmarshal(want, used); err != nil || !proto.Equal(used, m) {
				t.Errorf("%T from %x: {%v}, %v; want {%v}", m, want, used, err, m)
			}
		}
	}
}

// FuzzRequest checks that Request.Read and package proto decode a request to the same message,
// if Read accepts the request. The test skips inputs that package proto rejects,
// because package proto is stricter: it also rejects invalid UTF-8 and numbers of more than 64
// bits. All inputs share one decoder, to check that nothing remains from the previous request.
func FuzzRequest(f *testing.F) {
	for _, m := range messages() {
		if b, err := proto.Marshal(m); err == nil {
			f.Add(b)
		}
	}
	f.Add([]byte{0x0a, 0x01, 0xff})
	f.Add([]byte{0x0a, 0x02, 'a', 'b', 0x22, 0x00, 0x0a, 0x00, 0x22, 0x01, 0xff})
	f.Add([]byte{0x0a, 0x01, 'a', 0x10, 2, 0x18, 2, 0x0a, 0x00, 0x08, 0x80})
	f.Add([]byte{0x0a, 0xff, 0x30}) // a length that exceeds the input
	f.Fuzz(func(t *testing.T, b []byte) {
		for _, m := range messages() {
			r := codec.NewRequest(m)
			if r.Read(b) != nil {
				continue
			}
			want, got := m.ProtoReflect().New().Interface(), m.ProtoReflect().New().Interface()
			known := proto.UnmarshalOptions{DiscardUnknown: true}
			if err := known.Unmarshal(b, want); err != nil {
				continue
			}
			again, err := codec.Append(nil, m)
			if err == nil {
				err = known.Unmarshal(again, got)
			}
			if err != nil || !proto.Equal(got, want) {
				t.Fatalf("%T from %x: {%v}, %v; want {%v}", m, b, got, err, want)
			}
		}
	})
}

func BenchmarkCodec(b *testing.B) {
	for _, m := range messages()[1:] {
		name := string(m.ProtoReflect().Descriptor().Name())
		buf, err := codec.Append(nil, m)
		if err != nil {
			b.Fatal(err)
		}
		b.Run("append/"+name, func(b *testing.B) {
			for b.Loop() {
				buf, _ = codec.Append(buf[:0], m)
			}
		})
		b.Run("decode/"+name, func(b *testing.B) {
			r := codec.NewRequest(m)
			for b.Loop() {
				_ = r.Read(buf)
			}
		})
	}
}
