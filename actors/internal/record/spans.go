package record

import (
	"encoding/binary"
	"math"

	"github.com/quern-io/quern/storage"
)

// Span is the range of numbers that one activation of a shard has given to the changes of a kind. A number
// outside all spans belongs to another copy of the store. A span has the key of the kind's marker,
// followed by Last, or by OpenSpan for the latest span.
type Span struct {
	First uint64
	// Last is the highest number. In the open span, it counts only the changes whose entries have expired.
	Last uint64
	// Closed is the time at which a later activation has closed the span, in Unix milliseconds, or 0.
	Closed int64
}

// OpenSpan takes the place of Span.Last in the key of the open span.
const OpenSpan = math.MaxUint64

// SpanKey returns the key of the span that ends at the given number.
func SpanKey(kind string, last uint64) []byte {
	return binary.BigEndian.AppendUint64(MarkerKey(kind), last)
}

// Record returns the record of a span of the given kind.
func (s Span) Record(kind string) storage.Record {
	key := SpanKey(kind, s.Last)
	if s.Closed == 0 {
		key = SpanKey(kind, OpenSpan)
	}
	value := binary.BigEndian.AppendUint64(nil, s.First)
	value = binary.BigEndian.AppendUint64(value, s.Last)
	value = binary.BigEndian.AppendUint64(value, uint64(s.Closed))
	return storage.Record{Key: key, Value: value}
}

// ParseSpan decodes the value of a span. It returns the zero Span if the value is malformed.
func ParseSpan(value []byte) Span {
	if len(value) < 3*8 {
		return Span{}
	}
	return Span{
		First:  binary.BigEndian.Uint64(value),
		Last:   binary.BigEndian.Uint64(value[8:]),
		Closed: int64(binary.BigEndian.Uint64(value[16:])),
	}
}
