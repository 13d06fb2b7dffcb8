package record

import (
	"bytes"
	"encoding/binary"

	"github.com/quern-io/quern/failure"
)

// PurgeDue is the due time of the timer that marks a grain whose results are being erased. The timer's
// class is TableDedup.
const PurgeDue = 1

// PurgeMark returns the key of that timer.
func PurgeMark(kind, key string) []byte { return AppendPurgeMark(nil, kind, key) }

// AppendPurgeMark appends the result of [PurgeMark].
func AppendPurgeMark(b []byte, kind, key string) []byte {
	return AppendTimerKey(b, PurgeDue, TableDedup, kind, key)
}

// PurgeMarks returns the prefix of all such keys.
func PurgeMarks() []byte {
	return append(binary.BigEndian.AppendUint64([]byte{TableTimer}, PurgeDue), TableDedup)
}

// RepeatDue is the due time of the timer with which a restore asks for a purge that it has left out. The
// timer's class is TableDedup. Earlier releases delete such a timer without purging.
const RepeatDue = 2

// RepeatMarks returns the prefix of the keys of those timers.
func RepeatMarks() []byte {
	return append(binary.BigEndian.AppendUint64([]byte{TableTimer}, RepeatDue), TableDedup)
}

// RepeatMark returns the key of the timer that repeats the purge with the given [PurgeMark].
func RepeatMark(purgeMark []byte) []byte {
	return append(RepeatMarks(), bytes.TrimPrefix(purgeMark, PurgeMarks())...)
}

// ErrPurged takes the place of an erased result.
var ErrPurged = failure.New(failure.Purged, "the call has run before and was not run again, but its result has been erased")

// EraseResult returns the record of a result or a binding with only what recognizes a retry. The hash of the
// request goes too, because a short request could be guessed from it. EraseResult returns nil if the
// record is already in that form.
func EraseResult(stored []byte) []byte {
	old, _ := DecodeResult(stored)
	at, _ := ResultAge(stored)
	erased, _ := (&Result{At: at, KeptFor: old.KeptFor, Refusal: ErrPurged}).Encode() // its strings have been encoded before
	if bytes.Equal(erased, stored) {
		return nil
	}
	return erased
}
