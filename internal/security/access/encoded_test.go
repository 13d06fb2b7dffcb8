package access

import (
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/quern-io/quern/internal/values/codec"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// requests returns an empty request for each method that CheckEncoded handles.
func requests(tb testing.TB) map[*Need][]proto.Message {
	tb.Helper()
	all := make(map[*Need][]proto.Message)
	protoregistry.GlobalFiles.RangeFilesByPackage("quern.v1", func(file protoreflect.FileDescriptor) bool {
		for i := range file.Services().Len() {
			methods := file.Services().Get(i).Methods()
			for j := range methods.Len() {
				n := NeedOf("/" + string(methods.Get(j).Parent().FullName()) + "/" + string(methods.Get(j).Name()))
				if n.built == 0 {
					continue
				}
				of, err := protoregistry.GlobalTypes.FindMessageByName(methods.Get(j).Input().FullName())
				if err != nil {
					tb.Fatal(err)
				}
				all[n] = append(all[n], of.New().Interface())
			}
		}
		return true
	})
	return all
}

// TestFieldsOfEncodedRequests checks that the key and the guard have the field numbers that
// CheckEncoded expects.
func TestFieldsOfEncodedRequests(t *testing.T) {
	t.Parallel()
	for _, all := range requests(t) {
		for _, m := range all {
			fields := m.ProtoReflect().Descriptor().Fields()
			key, guard := fields.ByName("key"), fields.ByName("guard")
			if key == nil || key.Number() != 1 || key.Kind() != protoreflect.StringKind || guard != nil && guard.Number() != 3 {
				t.Errorf("%T has other fields", m)
			}
		}
	}
}

// FuzzEncoded checks that CheckEncoded makes the same decision for an encoded request as Check
// makes for the message that the shard would decode from the same bytes.
func FuzzEncoded(f *testing.F) {
	for _, key := range []string{"page:1", "other", ""} {
		for _, m := range []proto.Message{
			add(key), guarded(key, "nightly"), &quernv1.CounterServiceAddRequest{Key: key, Delta: new(int64(-1)), Min: new(int64(1) << 60), IdempotencyKey: "i"},
			&quernv1.MapServicePutRequest{Key: key, Value: make([]byte, 200)},
		} {
			b, err := proto.Marshal(m)
			if err != nil {
				f.Fatal(err)
			}
			f.Add(b)
			f.Add(append(b, b...))
			f.Add(append(b, "\x0a\x05other"...))
			f.Add(append(b, "\x8a\x00\x05other"...))
		}
	}
	c := quiet(f)
	all := requests(f)
	f.Fuzz(func(t *testing.T, b []byte) {
		for n, of := range all {
			refused, checked := c.CheckEncoded(with("one"), n, b)
			if !checked {
				continue
			}
			for _, m := range of {
				r := codec.NewRequest(proto.Clone(m))
				if r.Read(b) != nil {
					continue // an invalid request is never executed
				}
				if want := c.Check(with("one"), n, r.Message); (want == nil) != (refused == nil) || want != nil && want.Message != refused.Message {
					t.Errorf("%T, %q: %v encoded, %v decoded", m, b, refused, want)
				}
			}
		}
	})
}
