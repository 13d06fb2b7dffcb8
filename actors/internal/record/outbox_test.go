package record_test

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/storage"
)

const (
	parcelKey   = "x\xff\xff\xff\xff\x00\x00\x00\x00\x00\x00\x01\x02"
	firstOfTwo  = "\x07\x00\x00\x00\x00\x02ab"
	parcelValue = firstOfTwo + "\x80\x80\x04\x03\x00\x00\x00\x01c"
)

func TestLayoutOfAParcel(t *testing.T) {
	t.Parallel()
	var value []byte
	for _, m := range []record.Outgoing{{To: 7, Number: 258, Message: []byte("ab")}, {To: record.Carryover, Number: 256, Message: []byte("c")}} {
		value = record.BeginOutgoing(value, 258, m.To, m.Number)
		start := len(value)
		value = append(value, m.Message...)
		record.EndOutgoing(value, start)
	}
	if key := record.AppendParcelKey(nil, 258); string(key) != parcelKey || string(value) != parcelValue {
		t.Errorf("the parcel is %q: %q", key, value)
	}
}

func TestBothFormsOfOutgoingMessagesAreRead(t *testing.T) {
	t.Parallel()
	list, err := record.ParseOutbox([]byte(parcelKey), []byte("\x11\x40"+parcelValue)) // a block of 17 bytes, as one literal
	if err != nil {
		t.Fatal(err)
	}
	list, err = record.AppendOutgoing(list, record.AppendOutboxKey(nil, 3, 9), []byte("d"))
	if got := fmt.Sprint(list); err != nil || got != "[{7 258 [97 98]} {65536 256 [99]} {3 9 [100]}]" {
		t.Errorf("got %s, %v", got, err)
	}
	for n := 1; n < len(parcelValue); n++ {
		if _, err := record.AppendOutgoing(nil, []byte(parcelKey), []byte(parcelValue[:n])); err == nil && n != len(firstOfTwo) {
			t.Errorf("the truncated parcel %q was accepted", parcelValue[:n])
		}
	}
}

func TestArrivalsFollowTheHigherOfBothForms(t *testing.T) {
	t.Parallel()
	store := &takenRecords{records: map[uint32]map[string]string{
		1: {
			"y\x00\x01":         "\x01\x00\x00\x00\x00\x00\x00\x00\x05\x02\x00\x00\x00\x00\x00\x00\x00\x05",
			"y\x00\x00\x00\x41": "\x00\x00\x00\x00\x00\x00\x00\x03",
			"y\x00\x00\x00\x42": "\x00\x00\x00\x00\x00\x00\x00\x07",
		},
		9: {"y\x04\x00": string(record.AppendTaken(nil, record.Carryover, 4))},
	}}
	arrivals := record.Arrivals{Store: store}
	for _, row := range []struct {
		from, to uint32
		highest  uint64
	}{{65, 1, 5}, {66, 1, 7}, {67, 1, 0}, {65, 2, 0}, {9, record.Carryover, 4}} {
		for _, number := range []uint64{row.highest, row.highest + 1} {
			if got, err := arrivals.Has(t.Context(), row.from, record.Outgoing{To: row.to, Number: number}); err != nil || got != (number == row.highest) {
				t.Errorf("%+v: message %d has arrived: %t, %v", row, number, got, err)
			}
		}
	}
	if store.scans != 3 {
		t.Errorf("three receiving shards have taken %d scans", store.scans)
	}
}

// takenRecords is a store that has only records of TableTaken.
type takenRecords struct {
	storage.Reader

	records map[uint32]map[string]string
	scans   int
}

func (s *takenRecords) Scan(_ context.Context, shard uint32, _, _ []byte, yield func(key, value []byte) bool) error {
	s.scans++
	for key, value := range s.records[shard] {
		yield([]byte(key), []byte(value))
	}
	return nil
}

// A short parcel is not compressed, but has the same format.
func TestParcelsOfAnyLengthAreDecoded(t *testing.T) {
	t.Parallel()
	key := record.AppendParcelKey(nil, 1)
	for n := range 300 {
		want := strings.Repeat("x", n)
		if got, err := record.OutboxContent(key, record.AppendOutboxValue(nil, key, []byte(want))); err != nil || string(got) != want {
			t.Errorf("a parcel of %d bytes was decoded as %q, %v", n, got, err)
		}
	}
}
