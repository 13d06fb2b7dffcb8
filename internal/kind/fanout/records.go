package fanout

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"math/bits"
	"strings"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/values/codec"
	"github.com/quern-io/quern/keyspace"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
)

// endedSuffix is like kind.SubscribersSuffix, for the feed of ended subscriptions.
const endedSuffix = ".ended"

// The version and the type of the values in these collections; see kind.Entry.
const (
	recordVersion = 1
	recordType    = 1
)

func subscribersOf(feed string) kind.Collection {
	return kind.Collection{Name: feed + kind.SubscribersSuffix, KeyType: "uint,string,string,string"}
}

func progressOf(feed string) kind.Collection {
	return kind.Collection{Name: feed + kind.ProgressSuffix, KeyType: kind.KeyUint}
}

func endedOf(feed string) kind.Collection { return kind.Collection{Name: feed + endedSuffix} }

// progressKey is the key of the only entry in FEED.progress.
var progressKey = kind.AppendKeyUint(nil, 0)

// Collections returns the collections that hold the subscriptions to a feed.
func Collections(feed string) []kind.Collection {
	return []kind.Collection{subscribersOf(feed), progressOf(feed), endedOf(feed)}
}

// IsCollection reports whether a collection is one of those that [Collections] returns.
func IsCollection(name string) bool { return newValue(name) != nil }

// newValue returns an empty value of a collection, or nil if the collection does not belong to this
// package.
func newValue(collection string) proto.Message {
	switch {
	case strings.HasSuffix(collection, kind.SubscribersSuffix):
		return new(storev1.Subscription)
	case strings.HasSuffix(collection, kind.ProgressSuffix):
		return new(storev1.SubscriptionProgress)
	case strings.HasSuffix(collection, endedSuffix):
		return new(storev1.SubscriptionEnd)
	default:
		return nil
	}
}

// Subscriber identifies a subscription to a feed.
type Subscriber struct{ Kind, Key, Method string }

// String returns the subscriber's name in human-readable form.
func (s Subscriber) String() string { return fmt.Sprintf("%s of %s/%s", s.Method, s.Kind, s.Key) }

// bucket returns the first field of a subscriber's key. A key's shard is given by the lowest bits
// of its hash. With those bits reversed, the keys of each shard are adjacent, whatever the number
// of shards, so the order is still useful after an import into another store.
func bucket(key string) uint64 {
	return uint64(bits.Reverse16(uint16(keyspace.Shard(key, keyspace.MaxShards))))
}

// key returns the subscriber's key in FEED.subscribers.
func (s Subscriber) key() []byte {
	b := kind.AppendKeyUint(nil, bucket(s.Key))
	b = kind.AppendKeyString(kind.AppendKeyString(b, s.Kind, false), s.Method, false)
	return kind.AppendKeyString(b, s.Key, true)
}

// parseKey is the inverse of Subscriber.key.
func parseKey(b []byte) (s Subscriber, bucket uint64, err error) {
	var ok [3]bool
	bucket, b, ok[0] = kind.CutKeyUint(b)
	s.Kind, b, ok[1] = kind.CutKeyString(b, false)
	s.Method, b, ok[2] = kind.CutKeyString(b, false)
	s.Key = string(b)
	if ok != [3]bool{true, true, true} {
		return s, 0, kind.ErrEntryKey
	}
	return s, bucket, nil
}

// encode returns the record of a value. The time is 0 in a table.
func encode(value proto.Message, at int64) ([]byte, error) {
	return codec.Append(kind.Entry{Version: recordVersion, Type: recordType, Time: at}.Append(nil), value)
}

// decode decodes a record into an empty value.
func decode(record []byte, value proto.Message) error {
	e, err := kind.ParseEntry(record)
	if err != nil {
		return err
	}
	return decodeEntry(e, value)
}

func decodeEntry(e kind.Entry, value proto.Message) error {
	if e.Version != recordVersion || e.Type != recordType {
		return fmt.Errorf("its version is %d and its type is %d, but this node reads version %d and type %d", e.Version, e.Type, recordVersion, recordType)
	}
	return codec.Unmarshal(e.Value, value)
}

// ToJSON is like kind.Keeper.EntryToJSON, for a collection of this package.
func ToJSON(collection string, e kind.Entry) (kind.Entry, bool) {
	value := newValue(collection)
	if decodeEntry(e, value) != nil || len(value.ProtoReflect().GetUnknown()) > 0 {
		return e, false
	}
	text, err := protojson.Marshal(value)
	var compact bytes.Buffer
	if err != nil || json.Compact(&compact, text) != nil {
		return e, false
	}
	e.Type, e.Value = 0, compact.Bytes()
	return e, true
}

// FromJSON is like kind.Keeper.EntryFromJSON, for a collection of this package.
func FromJSON(collection string, e kind.Entry) (_ kind.Entry, err error) {
	value := newValue(collection)
	if e.Version == 0 {
		e.Version = recordVersion
	}
	if e.Type == 0 {
		if err := protojson.Unmarshal(e.Value, value); err != nil {
			return e, err
		}
		if e.Value, err = codec.Append(nil, value); err != nil {
			return e, err
		}
		e.Type, value = recordType, newValue(collection)
	}
	if err := decodeEntry(e, value); err != nil {
		return e, err
	}
	if s, ok := value.(*storev1.Subscription); ok && !gapsAscend(s) {
		return e, errors.New("its gaps are not in ascending order")
	}
	return e, nil
}

// gapsAscend reports whether the gaps of a subscription are in order, and only the last one is open.
func gapsAscend(s *storev1.Subscription) bool {
	at := s.GetAfter()
	for i, gap := range s.GetGaps() {
		open := gap.GetThrough() == 0 && i == len(s.GetGaps())-1
		if gap.GetAfter() < at || (!open && gap.GetThrough() <= gap.GetAfter()) {
			return false
		}
		at = gap.GetThrough()
	}
	return true
}

// CheckKey returns an error if an imported key of one of this package's collections is invalid.
func CheckKey(collection string, key []byte) error {
	if !strings.HasSuffix(collection, kind.SubscribersSuffix) {
		return nil
	}
	s, first, err := parseKey(key)
	if err == nil {
		err = keyspace.Check(s.Key)
	}
	if err == nil && first != bucket(s.Key) {
		err = fmt.Errorf("the first field of the key is %d, but must be %d for the subscriber %q", first, bucket(s.Key), s.Key)
	}
	return err
}
