package query_test

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"slices"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/actors/internal/query"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/keyspace"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

const shards = 4

// A table is a storage.Reader that holds one map of records for each shard.
type table [shards]map[string][]byte

func (t *table) put(shard uint32, key, value []byte) {
	if t[shard] == nil {
		t[shard] = make(map[string][]byte)
	}
	t[shard][string(key)] = value
}

func (t *table) Read(_ context.Context, shard uint32, keys [][]byte, found func(int, []byte)) error {
	for i, key := range keys {
		if value, ok := t[shard][string(key)]; ok {
			found(i, value)
		}
	}
	return nil
}

func (t *table) Scan(_ context.Context, shard uint32, from, to []byte, yield func(key, value []byte) bool) error {
	for _, key := range slices.Sorted(maps.Keys(t[shard])) {
		if key >= string(from) && (to == nil || key < string(to)) && !yield([]byte(key), t[shard][key]) {
			break
		}
	}
	return nil
}

func (t *table) ScanBackward(_ context.Context, shard uint32, from, to []byte, yield func(key, value []byte) bool) error {
	for _, key := range slices.Backward(slices.Sorted(maps.Keys(t[shard]))) {
		if key >= string(from) && (to == nil || key < string(to)) && !yield([]byte(key), t[shard][key]) {
			break
		}
	}
	return nil
}

type box struct{}

func (box) Name() string    { return "Box" }
func (box) New() kind.State { return kind.Stateless{} }

func newScanner(records *table) *query.Scanner {
	return &query.Scanner{Records: query.Plain(records), Shards: shards, FindKind: func(name string) (query.Kind, error) {
		if name != "Box" && name != "Crate" {
			return query.Kind{}, failure.New(failure.UnknownKind, "unknown kind %s", name)
		}
		return query.Kind{Kind: box{}, UserCode: true}, nil
	}}
}

// TestListPages puts half of the keys in one shard. Pages then end early, when the records that
// were read from that shard run out.
func TestListPages(t *testing.T) {
	t.Parallel()
	var records table
	var want []string
	for i := range 200 {
		key := fmt.Sprint("a", i)
		if i%2 == 0 {
			key = fmt.Sprint("a{hot}", i)
		}
		want = append(want, key)
		records.put(keyspace.Shard(key, shards), record.AppendStateKey(nil, "Box", key), []byte{1})
	}
	slices.Sort(want)
	records.put(0, record.AppendStateKey(nil, "Box", "b"), []byte{1})
	records.put(0, record.AppendStateKey(nil, "Boxes", "a"), []byte{1})
	s := newScanner(&records)
	for _, most := range []int{1, 7, 60, 1000} {
		var got []string
		for q := (&query.Query{Prefix: "a", Most: most}); ; {
			before := len(got)
			next, err := s.List(t.Context(), query.Kind{Kind: box{}}, q, func(key string, _ proto.Message) { got = append(got, key) })
			if err != nil || len(got)-before > most {
				t.Fatalf("page of at most %d has %d keys: %v", most, len(got)-before, err)
			}
			q.After = next
			if next == "" {
				break
			}
		}
		if !slices.Equal(got, want) {
			t.Errorf("pages of %d: got %q, want %q", most, got, want)
		}
	}
}

// TestExportMessagesInTransit checks that a message in an outbox is exported with its recipient,
// even under an alias of the kind, unless the recipient's shard has already accepted the message.
func TestExportMessagesInTransit(t *testing.T) {
	t.Parallel()
	var records table
	to := keyspace.Shard("k", shards)
	from := (to + 1) % shards
	for i, m := range []*storev1.MessageRecord{
		{Kind: "Box", Key: "k", Method: "Accepted"},
		{Kind: "Crate", Key: "k", Method: "InTransit"},
		{Kind: "Other", Key: "k", Method: "Unrelated"},
	} {
		value, err := proto.Marshal(m)
		if err != nil {
			t.Fatal(err)
		}
		records.put(from, record.AppendOutboxKey(nil, to, uint64(i+1)), value)
	}
	records.put(to, record.AppendTakenKey(nil, from), binary.BigEndian.AppendUint64(nil, 1))
	out, err := newScanner(&records).Export(t.Context(), &quernv1.TransferServiceExportRequest{Kind: "Box", Limit: 10})
	if err != nil {
		t.Fatal(err)
	}
	if keys := out.GetKeys(); len(keys) != 1 || len(keys[0].GetMessages()) != 1 || keys[0].GetMessages()[0].GetMethod() != "InTransit" {
		t.Errorf("got %v, want only the message InTransit", out)
	}
}

// TestExportOrdersTheMessagesOfParcels has parcels whose keys are not in the order of their messages, and a carryover.
func TestExportOrdersTheMessagesOfParcels(t *testing.T) {
	t.Parallel()
	var records table
	to := keyspace.Shard("k", shards)
	from := (to + 1) % shards
	parcel := func(shard uint32, key uint64, to uint32, numbers ...uint64) {
		var value []byte
		for _, n := range numbers {
			value = record.BeginOutgoing(value, key, to, n)
			start := len(value)
			value, _ = proto.MarshalOptions{}.MarshalAppend(value, &storev1.MessageRecord{Kind: "Box", Key: "k", OriginNumber: n})
			record.EndOutgoing(value, start)
		}
		k := record.AppendParcelKey(nil, key)
		records.put(shard, k, record.AppendOutboxValue(nil, k, value))
	}
	parcel(from, 9, to, 1, 2, 3)
	parcel(from, 8, to, 4)
	parcel(to, 20, record.Carryover, 20, 21)
	records.put(to, record.AppendTakenBlockKey(nil, from), record.AppendTaken(nil, from, 1))
	records.put(to, record.AppendTakenBlockKey(nil, record.Carryover), record.AppendTaken(nil, record.Carryover, 20))
	out, err := newScanner(&records).Export(t.Context(), &quernv1.TransferServiceExportRequest{Kind: "Box", Limit: 10})
	if err != nil {
		t.Fatal(err)
	}
	var got []uint64
	for _, m := range out.GetKeys()[0].GetMessages() {
		got = append(got, m.GetOriginNumber())
	}
	if want := []uint64{21, 2, 3, 4}; !slices.Equal(got, want) {
		t.Errorf("the export has the messages %v, want %v", got, want)
	}
}

func TestExportRejectsCursorOfOtherKind(t *testing.T) {
	t.Parallel()
	_, err := newScanner(new(table)).Export(t.Context(), &quernv1.TransferServiceExportRequest{Kind: "Box", After: "Other/k", Limit: 10})
	if !errors.Is(err, failure.InvalidField) {
		t.Errorf("got %v, want INVALID_FIELD", err)
	}
}
