package packed

import (
	"bytes"
	"slices"
	"testing"

	_ "google.golang.org/protobuf/types/known/anypb"
	_ "google.golang.org/protobuf/types/known/durationpb"
)

const duration = "google.protobuf.Duration"

// The first two are encodings of the same duration.
var ascending, descending, longer = []byte{8, 7, 16, 5}, []byte{16, 5, 8, 7}, []byte{16, 6, 8, 7}

func pack(name string, value []byte) []byte {
	return appendField(appendField(nil, fieldURL, []byte("types.example/"+name)), fieldValue, value)
}

func TestEqual(t *testing.T) {
	for name, c := range map[string]struct {
		around func(value []byte) []byte
		want   bool
	}{
		"alone":        {func(v []byte) []byte { return pack(duration, v) }, true},
		"in an Any":    {func(v []byte) []byte { return pack("google.protobuf.Any", pack(duration, v)) }, true},
		"repeated":     {func(v []byte) []byte { return bytes.Repeat(appendField([]byte{8, 1}, 2, pack(duration, v)), 2) }, true},
		"in a group":   {func(v []byte) []byte { return append(appendField([]byte{11}, 2, pack(duration, v)), 12) }, true},
		"unknown type": {func(v []byte) []byte { return pack("Missing", v) }, false},
		"invalid":      {func(v []byte) []byte { return pack(duration, slices.Concat(v, []byte{8})) }, false},
		"three fields": {func(v []byte) []byte { return append(pack(duration, v), 24, 1) }, false},
		"after an Any": {func(v []byte) []byte { return append(appendField(nil, 3, pack(duration, longer)), v...) }, false},
	} {
		if got := Equal(c.around(ascending), c.around(descending)); got != c.want {
			t.Errorf("%s: got %t for another order", name, got)
		}
		if Equal(c.around(ascending), c.around(longer)) {
			t.Errorf("%s: different values are equal", name)
		}
	}
}

func FuzzNormalize(f *testing.F) {
	f.Add(appendField(nil, 3, pack(duration, descending)))
	f.Add([]byte(`{"path":"a/b"}`))
	f.Fuzz(func(t *testing.T, message []byte) {
		given := bytes.Clone(message)
		got, found := Normalize(given)
		if !bytes.Equal(given, message) || (!found && !bytes.Equal(got, message)) {
			t.Errorf("%x has become %x, with the result %x", message, given, got)
		}
	})
}

func TestOnlyPossibleURLsAreSearched(t *testing.T) {
	for message, want := range map[string]bool{
		"\x0a\x06x/a.B_\x12\x01\x08":       true,
		"\x0a\x08//x/a.B1\x92\x00\x01\x08": true, // the tag has two bytes
		"\x08/\x12\x01a":                   false,
		"\x0a\x0bimage/a.png\x1a\x01a":     false,
		"\x0a\x02a/":                       false,
	} {
		if mayHaveAny([]byte(message)) != want {
			t.Errorf("%q: want %v", message, want)
		}
	}
}
