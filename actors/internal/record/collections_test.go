package record_test

import (
	"bytes"
	"errors"
	"slices"
	"testing"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
)

var (
	feedHead = record.Head{Name: "f", Generation: 1, Len: 2, Last: 3, Version: 4}
	// storedFeedHead is the stored form of feedHead, which must not change.
	storedFeedHead = "\x01\x01f\x00" + number(1) + number(2) + number(3) + number(4)
)

func number(n byte) string { return "\x00\x00\x00\x00\x00\x00\x00" + string([]byte{n}) }

func TestCollectionRecordsStayAsTheyAre(t *testing.T) {
	t.Parallel()
	r, prefix := feedHead.Entries("K", "key")
	for _, row := range [][2]string{
		{string(record.AppendHeadsKey(nil, "K", "key")), "c\x01Kkey"},
		{string(record.AppendHeads(nil, []record.Head{{}, feedHead})), storedFeedHead},
		{string(prefix), "e\x01K\x03key" + number(1)},
		{string(record.AppendGarbageKey(nil, 9)), "w" + number(9)},
		{string(record.AppendGarbage(nil, r)), "\x17" + string(prefix) + number(2) + string(prefix) + number(4)},
		{string(kind.Entry{Version: 1, Type: 2, Time: 3, Value: []byte("v")}.Append(nil)), "\x01\x02\x03v"},
	} {
		if row[0] != row[1] {
			t.Errorf("got %q, want %q", row[0], row[1])
		}
	}
	if _, err := record.DecodeHeads([]byte{3}); !errors.Is(err, failure.StateTooNew) {
		t.Errorf("a later format: %v", err)
	}
	r.To = []byte("z")
	if _, _, ok := record.ParseGarbage([]byte("w"+number(9)), record.AppendGarbage(nil, r)); ok {
		t.Error("the sweep would accept a range that covers other records")
	}
}

func FuzzCollectionRecords(f *testing.F) {
	r, _ := feedHead.Entries("K", "key")
	f.Add([]byte(storedFeedHead))
	f.Add([]byte(storedFeedHead[:20]))
	f.Add(record.AppendGarbage(nil, r))
	f.Fuzz(func(t *testing.T, b []byte) {
		if heads, err := record.DecodeHeads(b); err == nil {
			heads = slices.DeleteFunc(heads, func(h record.Head) bool { return h.Len == 0 && h.Last == 0 && h.Needed == 0 })
			if again, err := record.DecodeHeads(record.AppendHeads(nil, heads)); err != nil || !slices.Equal(again, heads) {
				t.Errorf("%v became %v, %v", heads, again, err)
			}
		}
		if _, r, ok := record.ParseGarbage([]byte("w"+number(1)), b); ok && !bytes.HasPrefix(r.To, []byte{record.TableEntry}) {
			t.Errorf("the range ends at %q, outside the entries", r.To)
		}
	})
}
