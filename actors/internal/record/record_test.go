package record_test

import (
	"bytes"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/internal/kind"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
)

// TestKeyLayout pins the stored format of every key.
func TestKeyLayout(t *testing.T) {
	t.Parallel()
	for want, got := range map[string][]byte{
		"s\x03Boxk":     record.AppendStateKey(nil, "Box", "k"),
		"g\x03Boxk":     record.AppendGuardKey(nil, "Box", "k"),
		"o\x03Box\x01k": record.AppendDedupPrefix(nil, "Box", "k"),
		"m\x03Box":      record.AppendKindPrefix(nil, record.TableMail, "Box"),

		"t\x00\x00\x00\x00\x00\x00\x01\x02o\x03Boxk":        record.AppendTimerKey(nil, 258, record.TableDedup, "Box", "k"),
		"m\x03Box\x01k\x00\x00\x00\x00\x00\x00\x01\x02":     record.AppendMailKey(nil, "Box", "k", 258),
		"x\x00\x00\x00\x07\x00\x00\x00\x00\x00\x00\x01\x02": record.AppendOutboxKey(nil, 7, 258),
		"y\x00\x00\x00\x07":                                 record.AppendTakenKey(nil, 7),
	} {
		if string(got) != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestParseMessageKeys(t *testing.T) {
	t.Parallel()
	mail := record.AppendMailKey(nil, "Box", "k", 258)
	if kind, key, ok := record.ParseMailKey(mail); !ok || kind != "Box" || key != "k" {
		t.Errorf("ParseMailKey = %q, %q, %v", kind, key, ok)
	}
	for n := 1; n < len(mail); n++ {
		if _, _, ok := record.ParseMailKey(mail[:n]); ok {
			t.Errorf("the truncated key %q was accepted", mail[:n])
		}
	}
}

func TestPrefixEnd(t *testing.T) {
	t.Parallel()
	for prefix, want := range map[string]string{"ab": "ac", "a\xff": "b", "\xff\xff": "", "": ""} {
		if got := record.PrefixEnd([]byte(prefix)); string(got) != want {
			t.Errorf("PrefixEnd(%q) = %q, want %q", prefix, got, want)
		}
	}
}

func FuzzTimerKey(f *testing.F) {
	f.Add([]byte("t\x00\x00\x00\x00\x00\x00\x00\x01s\x07counterkey"))
	f.Add([]byte("t\x00\x00\x00\x00\x00\x00\x00\x01o\x07counter\x00"))
	f.Add([]byte("t\xff\x00\x00\x00\x00\x00\x00\x01s\x07counterkey"))
	f.Add([]byte("t"))
	f.Fuzz(func(t *testing.T, b []byte) {
		k, err := record.ParseTimerKey(b)
		if err != nil {
			return
		}
		again, err := record.ParseTimerKey(record.AppendTimerKey(nil, k.Due, k.Class, k.Kind, k.Key))
		if err != nil || again != k {
			t.Fatalf("%q: %+v came back as %+v, %v", b, k, again, err)
		}
	})
}

func FuzzOnceRecord(f *testing.F) {
	f.Add([]byte{})
	f.Add([]byte{0x08, 0x01, 0x1a, 0x02, 0x08, 0x01})
	f.Add([]byte{0x22, 0x02, 0x0a, 0x00})
	f.Add([]byte{0x08, 0x07, 0x32, 0x01, 'm'})
	f.Add([]byte("\x08\x07\x11released\x29an exact"))
	f.Fuzz(func(t *testing.T, b []byte) {
		r, err := record.DecodeResult(b)
		if err != nil {
			return
		}
		if b, err = r.Encode(); err != nil {
			t.Fatal(err)
		}
		if again, err := record.DecodeResult(b); err != nil || again.At != r.At || again.Hash != r.Hash || string(again.Reply) != string(r.Reply) {
			t.Fatalf("%+v came back as %+v, %v", r, again, err)
		}
		if at, kept := record.ResultAge(b); at != min(max(r.At, 1), kind.MaxDue) || kept != (r.KeptFor != "") {
			t.Fatalf("%+v has the age %d, %t", r, at, kept)
		}
	})
}

func recodeMarks(b []byte) ([]byte, error) {
	marks, err := record.DecodeMarks(b)
	return record.AppendMarks(nil, marks), err
}

// FuzzGuardRecord checks that the hand-written encoder produces the same bytes as package proto
// for every record that decodes, and that its output survives a round trip.
func FuzzGuardRecord(f *testing.F) {
	for _, r := range []*storev1.GuardRecord{
		{},
		{Marks: []*storev1.GuardMark{{Lock: "l", Token: 1}}},
		{Marks: []*storev1.GuardMark{{Lock: "l", Token: 1<<64 - 1, UsedAtMs: 1 << 40}, {Lock: "m", Token: 2, UsedAtMs: 3_600_000}}},
		{Marks: []*storev1.GuardMark{{Lock: "l", Token: 1}, {Lock: "l", Token: 2}}},
		{Marks: []*storev1.GuardMark{{}}},
	} {
		b, err := proto.Marshal(r)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(b)
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		once, err := recodeMarks(b)
		if err != nil {
			return
		}
		var r storev1.GuardRecord
		if err := proto.Unmarshal(once, &r); err != nil {
			t.Fatal(err)
		}
		if plain, err := (proto.MarshalOptions{Deterministic: true}).Marshal(&r); err != nil || !bytes.Equal(plain, once) {
			t.Fatalf("%x is %x by package proto, %v", once, plain, err)
		}
		if twice, err := recodeMarks(once); err != nil || !bytes.Equal(once, twice) {
			t.Fatalf("%x came back as %x, %v", once, twice, err)
		}
	})
}
