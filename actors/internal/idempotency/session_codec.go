package idempotency

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/wire/callinfo"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
)

// Field numbers; see proto/quern/store/v1/records.proto.
const (
	fieldDone, fieldExpires, fieldResults = 1, 2, 3 // SessionRecord
	fieldWaitsDone, fieldWaits            = 4, 5
	fieldUnsettled, fieldUnsettledResults = 6, 7
	fieldNumber, fieldReply, fieldRefusal = 1, 2, 3 // SessionResult
	tagBytes                              = 1       // size of each field's tag
)

// Append implements kind.State. It encodes a SessionRecord by hand for speed, because every commit
// that changes the session writes all of the session's results.
func (s *Session) Append(b []byte) ([]byte, error) {
	if !s.IsOpen() {
		return b, nil
	}
	b = kind.AppendUint(b, fieldDone, s.Default.settled)
	b = kind.AppendUint(b, fieldExpires, uint64(s.Expires))
	b = s.Default.append(b, fieldResults)
	b = kind.AppendUint(b, fieldWaitsDone, s.Waits.settled)
	b = s.Waits.append(b, fieldWaits)
	if s.Waits.IsSparse() {
		b = s.Waits.appendStragglers(b)
	}
	return b, nil
}

func (w *Window) appendStragglers(b []byte) []byte {
	numbers := make([]uint64, len(w.stragglers))
	for i, s := range w.stragglers {
		numbers[i] = s.number
	}
	b = protowire.AppendTag(b, fieldUnsettled, protowire.BytesType)
	b = protowire.AppendBytes(b, callinfo.ListOf(numbers...))
	for _, s := range w.stragglers {
		if s.state != resultNone {
			b = s.append(b, fieldUnsettledResults, s.number)
		}
	}
	return b
}

// append appends each kept result as a field of the SessionRecord. These results make up most of
// a typical commit, so small replies take a fast path.
func (w *Window) append(b []byte, field protowire.Number) []byte {
	for n := w.settled + 1; n > w.settled && n <= w.top; n++ {
		r := w.Find(n)
		if r == nil {
			continue
		}
		if r.state != resultSmall {
			b = r.append(b, field, n)
			continue
		}
		if cap(b)-len(b) < maxSmall {
			b = slices.Grow(b, maxSmall)
		}
		b = b[:len(b)+r.encodeSmall((*[maxSmall]byte)(b[len(b):len(b)+maxSmall]), field, n)]
	}
	return b
}

// maxSmall is the maximum encoded size of a result with a small reply.
const maxSmall = 5*tagBytes + binary.MaxVarintLen64 + smallReply

// encodeSmall is the fast path of [Result.append]. It handles a small reply, for which every tag
// and length takes one byte. It returns the number of bytes written.
func (r *Result) encodeSmall(b *[maxSmall]byte, to protowire.Number, number uint64) int {
	b[0], b[2] = byte(to<<3)|byte(protowire.BytesType), fieldNumber<<3|byte(protowire.VarintType)
	n := 3 + binary.PutUvarint(b[3:], number)
	b[n], b[n+1] = fieldReply<<3|byte(protowire.BytesType), r.size
	n += 2
	*(*[smallReply]byte)(b[n:]) = r.small
	n += int(r.size)
	b[1] = byte(n - 2)
	return n
}

func (r *Result) append(b []byte, to protowire.Number, number uint64) []byte {
	reply, refusal := r.Value()
	field, size := protowire.Number(fieldReply), len(reply)
	if refusal != nil {
		field, size = fieldRefusal, record.SizeRefusal(refusal)
	}
	b = protowire.AppendTag(b, to, protowire.BytesType)
	b = protowire.AppendVarint(b, uint64(tagBytes+protowire.SizeVarint(number)+tagBytes+protowire.SizeBytes(size)))
	b = kind.AppendUint(b, fieldNumber, number)
	b = protowire.AppendTag(b, field, protowire.BytesType)
	b = protowire.AppendVarint(b, uint64(size))
	if refusal == nil {
		return append(b, reply...)
	}
	return record.AppendRefusal(b, refusal)
}

var (
	errNoExpiry  = errors.New("actors: session record has no expiry")
	errResult    = errors.New("actors: session record has a result that is empty, out of order or outside the window")
	errUnsettled = errors.New("actors: session record has unsettled numbers that are out of order")
)

// Decode implements kind.State.
func (s *Session) Decode(b []byte) error {
	var r storev1.SessionRecord
	if err := proto.Unmarshal(b, &r); err != nil {
		return fmt.Errorf("actors: session record: %w", err)
	}
	if r.GetExpiresAtMs() <= 0 {
		return errNoExpiry
	}
	*s = Session{Expires: r.GetExpiresAtMs()}
	s.Default.Settle(r.GetDone())
	if err := s.Default.decode(r.GetResults()); err != nil {
		return err
	}
	unsettled, ok := callinfo.List(r.GetUnsettledWaits()).Numbers()
	if !ok || (len(unsettled) > 0 && unsettled[len(unsettled)-1] >= r.GetWaitsDone()) {
		return errUnsettled
	}
	s.Waits.SettleExcept(r.GetWaitsDone(), unsettled)
	return s.Waits.decode(slices.Concat(r.GetUnsettledWaitResults(), r.GetWaits()))
}

func (w *Window) decode(results []*storev1.SessionResult) error {
	var last uint64
	for _, kept := range results {
		n := kept.GetNumber()
		if n <= last || w.IsSettled(n) || w.IsBeyond(n) {
			return errResult
		}
		last = n
		switch answer := kept.GetAnswer().(type) {
		case *storev1.SessionResult_Reply:
			w.KeepReply(n, answer.Reply)
		case *storev1.SessionResult_Refusal:
			w.KeepRefusal(n, record.RefusalOf(answer.Refusal))
		default:
			return errResult
		}
	}
	return nil
}
