package keyfile

import (
	"bytes"
	"errors"
	"io"
	"slices"
	"testing"

	"google.golang.org/protobuf/proto"

	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// readLine is a key as Read returns it.
type readLine struct {
	kind   string
	line   int
	record *quernv1.KeyRecord
}

// readAll returns the keys of a file up to the end of the file or the first error. The reader's
// buffer starts with the given size.
func readAll(file []byte, buffer int) (keys []readLine, whole bool) {
	r, err := NewReader(bytes.NewReader(file))
	if err != nil {
		return nil, false
	}
	r.buffer = make([]byte, 0, buffer)
	for {
		key := readLine{record: new(quernv1.KeyRecord)}
		if key.kind, key.line, err = r.Read(key.record); err != nil {
			return keys, errors.Is(err, io.EOF)
		}
		keys = append(keys, key)
	}
}

// FuzzReader checks that the result does not depend on the size of the reader's buffer, and that
// the keys of a file can be exported and imported again.
func FuzzReader(f *testing.F) {
	for _, line := range []string{
		`{"kind":"counter","key":"a\u00e4","value":"-7","expires_at":"2026-12-24T00:00:00Z"}` + "\r\n\r\n\u00a0" + `{"kind":"map","key":"b","text":"x\n","version":5.0}`,
		`[{"kind":"map","key":"b","base64":"/w==","guards":[{"lock":"l","token":"9","used_at":5}]},]`,
		`{"kind":"lock","key":"l","permits":2,"holders":[{"owner":"o","token":"5","ttl_ms":9}],"queue":[{"owner":"w","ttl_ms":9}]}`,
		`{"kind":"A","key":"k","state":{"N":[1,"}"]},"state_version":1,"answers":[{"id":"i","at":5,"request_hash":"1","reply":"eA=="}]}`,
		`{"kind":"A","key":"k","messages":[{"id":"1-a","from":"A/k","to":"A/j","method":"M","request":{"a":"<"},"sent_at":5}]}`,
		`{"kind":"A","key":"k","state_base64":"CAE=","state_type":"7","messages":[{"id":"1-a","from":"A/k","to":"A/j","next_at":4611686018427387904}]}`,
	} {
		f.Add([]byte(`{"quern_export":1,"epoch":"7"}`+"\n"+line+"\n"+`{"quern_export":"end","keys":1}`), uint8(27))
	}
	sameKey := func(a, b readLine) bool { return a.kind == b.kind && proto.Equal(a.record, b.record) }
	f.Fuzz(func(t *testing.T, file []byte, buffer uint8) {
		keys, whole := readAll(file, defaultBuffer)
		if !whole {
			return
		}
		if small, whole := readAll(file, 4+int(buffer)); !whole || !slices.EqualFunc(keys, small, sameKey) {
			t.Fatalf("with a small buffer: %v, want %v", small, keys)
		}
		keys = slices.DeleteFunc(keys, func(key readLine) bool { // as an export does
			return proto.Equal(key.record, &quernv1.KeyRecord{Key: key.record.GetKey()})
		})
		again := []byte(`{"quern_export":1}`)
		for _, key := range keys {
			var err error
			if again, err = AppendKey(again, key.kind, key.record); err != nil {
				t.Fatal(err)
			}
		}
		again = AppendEnd(again, Header{}, len(keys))
		exact := !bytes.Contains(file, []byte("base64")) // an export writes text and JSON in their plain forms
		if back, whole := readAll(again, defaultBuffer); !whole || exact && !slices.EqualFunc(keys, back, sameKey) {
			t.Fatalf("%s is read as %v, want %v", again, back, keys)
		}
	})
}
