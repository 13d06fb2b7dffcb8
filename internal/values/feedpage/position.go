package feedpage

import (
	"encoding/binary"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"
)

// Position returns the reply that tells a follower its cursor and the cursor's time.
func Position(cursor uint64, at int64) []byte {
	return binary.AppendUvarint(binary.AppendUvarint([]byte{timedReply}, cursor), uint64(at))
}

// ParsePosition decodes a result of Position. It returns false for any other reply.
func ParsePosition(reply []byte) (cursor uint64, at int64, ok bool) {
	if len(reply) == 0 || reply[0] != timedReply {
		return 0, 0, false
	}
	cursor, rest, _ := cutUvarint(reply[1:]) // rest is empty after a failure
	ms, _, ok := cutUvarint(rest)
	return cursor, int64(ms), ok
}

// FormatCursor returns the text of a cursor: SEQ@TIME, or only SEQ if the time is zero.
func FormatCursor(seq uint64, at time.Time) string {
	text := strconv.FormatUint(seq, 10)
	if at.IsZero() {
		return text
	}
	return text + "@" + at.UTC().Format(time.RFC3339Nano)
}

// ParseCursor parses the text of a cursor. The time is nil if the text has none.
func ParseCursor(text string) (seq uint64, at *timestamppb.Timestamp, err error) {
	number, suffix, timed := strings.Cut(text, "@")
	if seq, err = strconv.ParseUint(number, 10, 64); err != nil || !timed {
		return seq, nil, err
	}
	parsed, err := time.Parse(time.RFC3339, suffix)
	return seq, timestamppb.New(parsed), err
}
