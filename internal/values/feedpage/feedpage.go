// Package feedpage encodes the request and the reply of invoke.GrainFollow, the built-in method
// that reads a page of a feed.
//
// A request consists of a byte for the [Start], the cursor as a uvarint, and the feed's name. A
// page consists of a byte that is 1 if more entries follow and 0 otherwise, the cursor that
// precedes the page's first entry as a uvarint, and the entries. Each entry consists of its time
// and the length of its value, both as uvarints, and the value. The entries have consecutive
// sequence numbers.
//
// If the request has the start [After] and the feed has no later entry, the reply is empty. All
// followers that are up to date therefore have the same reply, whatever their cursor is.
//
// A poll carries the time of its cursor in a field of its own. The
// grain's node puts the byte 3 and the time, as a uvarint, before such a request. If the request
// asks for the time and there is no entry to return, the reply is the byte 2, followed by the
// cursor and its time as uvarints.
//
// In the same way, a poll can ask for the version of the values, and the grain's node then puts the
// byte 4 before everything else. A page with entries then follows the byte 4 and the version.
//
// A request that begins with the byte 5 is a [Scan].
package feedpage

import (
	"bytes"
	"encoding/binary"
	"errors"
	"math"
)

// Start selects the position at which a page starts.
type Start byte

// The positions at which a page can start.
const (
	After  Start = iota // after the request's cursor
	Oldest              // at the oldest entry that the feed keeps
	Newest              // after the newest entry
)

// The first bytes of a request and of a reply that have the time of a cursor.
const (
	timedRequest = 3
	timedReply   = 2
)

// versioned is the first byte of a request that asks for the version of the values, and of its reply.
const versioned = 4

// AskTime is the time in the request of a follower that does not know the time of its cursor yet.
const AskTime = -1

// Request asks for a page.
type Request struct {
	Feed   string
	Start  Start
	Cursor uint64
	// Time is the time of the cursor, or AskTime, or 0 if the follower does not use times.
	Time int64
	// AskVersion asks for the version of the values; see [WithVersion].
	AskVersion bool
}

// Append appends the encoded request to b.
func (r Request) Append(b []byte) []byte {
	if r.AskVersion {
		b = append(b, versioned)
	}
	if r.Time != 0 {
		b = append(b, WithTime(nil, r.Time)...)
	}
	return append(binary.AppendUvarint(append(b, byte(r.Start)), r.Cursor), r.Feed...)
}

// WithTime returns a copy of an encoded request, with a time added.
func WithTime(request []byte, time int64) []byte {
	b := make([]byte, 0, 1+binary.MaxVarintLen64+len(request))
	return append(binary.AppendUvarint(append(b, timedRequest), uint64(time)), request...)
}

// AskingVersion returns a copy of an encoded request that asks for the version of the values.
func AskingVersion(request []byte) []byte { return append([]byte{versioned}, request...) }

// WithVersion returns a copy of a page that names the version of its values.
func WithVersion(page []byte, version uint32) []byte {
	b := make([]byte, 0, 1+binary.MaxVarintLen32+len(page))
	return append(binary.AppendUvarint(append(b, versioned), uint64(version)), page...)
}

// CutVersion splits a reply into the version of its values and the rest. The version is 0 if the reply names none.
func CutVersion(reply []byte) (version uint32, rest []byte) {
	if len(reply) == 0 || reply[0] != versioned {
		return 0, reply
	}
	n, rest, ok := cutUvarint(reply[1:])
	if !ok || n > math.MaxUint32 {
		return 0, reply
	}
	return uint32(n), rest
}

// ParseRequest decodes a request. It returns false if the request is malformed.
func ParseRequest(b []byte) (Request, bool) {
	b, askVersion := bytes.CutPrefix(b, []byte{versioned})
	var time uint64
	if len(b) > 0 && b[0] == timedRequest {
		time, b, _ = cutUvarint(b[1:]) // b is empty after a failure
	}
	if len(b) == 0 || Start(b[0]) > Newest {
		return Request{}, false
	}
	cursor, feed, ok := cutUvarint(b[1:])
	return Request{Feed: string(feed), Start: Start(b[0]), Cursor: cursor, Time: int64(time), AskVersion: askVersion}, ok
}

// Begin returns a page without entries, whose first entry will be the one after cursor.
func Begin(cursor uint64) []byte { return binary.AppendUvarint([]byte{0}, cursor) }

// AppendEntry appends an entry to a page. The time is in Unix milliseconds.
func AppendEntry(page []byte, time int64, value []byte) []byte {
	page = binary.AppendUvarint(page, uint64(time))
	return append(binary.AppendUvarint(page, uint64(len(value))), value...)
}

// SetMore records in a page that the feed has further entries.
func SetMore(page []byte) { page[0] = 1 }

var errPage = errors.New("the page of entries is malformed")

// Parse calls visit for each entry of a page that is not empty. The values share memory with the
// page. Parse returns the cursor that follows the page, and whether the feed has further entries.
func Parse(page []byte, visit func(seq uint64, time int64, value []byte)) (cursor uint64, more bool, err error) {
	if len(page) == 0 || page[0] > 1 {
		return 0, false, errPage
	}
	cursor, rest, ok := cutUvarint(page[1:])
	if !ok {
		return 0, false, errPage
	}
	for len(rest) > 0 {
		time, sized, hasTime := cutUvarint(rest)
		size, value, hasSize := cutUvarint(sized)
		if !hasTime || !hasSize || time > math.MaxInt64 || size > uint64(len(value)) || cursor == math.MaxUint64 {
			return 0, false, errPage
		}
		cursor++
		visit(cursor, int64(time), value[:size:size])
		rest = value[size:]
	}
	return cursor, page[0] == 1, nil
}

func cutUvarint(b []byte) (n uint64, rest []byte, ok bool) {
	n, width := binary.Uvarint(b)
	if width <= 0 {
		return 0, nil, false
	}
	return n, b[width:], true
}
