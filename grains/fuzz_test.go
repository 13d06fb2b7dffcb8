package grains_test

import (
	"bytes"
	"cmp"
	"testing"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/hidden"
	"github.com/quern-io/quern/internal/kind"
)

// open decodes a record completely.
func open(s kind.State, record []byte) error {
	opener, _ := s.(kind.Opener)
	return cmp.Or(s.Decode(record), opener.Open(kind.TurnAt("k", 0)))
}

// FuzzGrainRecord decodes arbitrary records into each sort of state. A record that is accepted
// must survive a round trip through encoding and decoding.
func FuzzGrainRecord(f *testing.F) {
	engines, err := hidden.Of[grains.Kind]().Engines([]*grains.Kind{accounts(grains.Upgrade(1, fromEuros)), carts(), places(), guards()})
	if err != nil {
		f.Fatal(err)
	}
	for _, seed := range []string{
		"\b\x01\x1a\x0f{\"Balance\":100}", "\b\x02\x1a\x12{\"balance\":1,\"B\":2}", "\b\x01\x1a\x1b{\"items\":{\"a\":2},\"notes\":[]}",
		"\b\x01\x15\xfa\xe5\xff\x11\x1a\x06\b\a\x1a\x02n7", "\b\x01\x15C\x9aw\xb1\x1a\b\n\x06\n\x01l\x10\xac\x02",
	} {
		f.Add([]byte(seed))
	}
	f.Fuzz(func(t *testing.T, record []byte) {
		for _, k := range engines {
			s := k.New()
			if open(s, record) != nil {
				continue
			}
			first, err := s.Append(nil)
			if err != nil {
				t.Fatalf("%s: %q is read and cannot be written: %v", k.Name(), record, err)
			}
			again := k.New()
			if len(first) > 0 {
				if err := open(again, first); err != nil {
					t.Fatalf("%s: %q is written as %q, which cannot be read: %v", k.Name(), record, first, err)
				}
			}
			if second, err := again.Append(nil); err != nil || !bytes.Equal(first, second) {
				t.Fatalf("%s: %q is written as %q, and then as %q, %v", k.Name(), record, first, second, err)
			}
		}
	})
}
