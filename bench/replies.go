package bench

import "encoding/binary"

// maxReplyBytes limits the memory for stored replies in a run. The limit is enough for about 100
// million replies.
const maxReplyBytes = 128 << 20

// replies is the increasing sequence of values that one worker received. The sequence is stored as
// varint deltas, which take one or two bytes each.
type replies struct {
	last   int64
	limit  int // the number of bytes that this worker may use
	used   int
	chunks [][]byte
	cut    bool // some values were dropped
}

const replyChunk = 64 << 10

func (r *replies) add(v int64) {
	if r.used+binary.MaxVarintLen64 > r.limit {
		r.cut = true
		return
	}
	n := len(r.chunks) - 1
	if n < 0 || len(r.chunks[n])+binary.MaxVarintLen64 > cap(r.chunks[n]) {
		r.chunks = append(r.chunks, make([]byte, 0, min(replyChunk, r.limit)))
		n++
	}
	c := binary.AppendUvarint(r.chunks[n], uint64(v-r.last))
	r.used += len(c) - len(r.chunks[n])
	r.chunks[n], r.last = c, v
}

// The method each calls f for every value in order.
func (r *replies) each(first int64, f func(int64)) {
	v := first
	for _, c := range r.chunks {
		for len(c) > 0 {
			d, n := binary.Uvarint(c)
			c = c[n:]
			v += int64(d)
			f(v)
		}
	}
}

// maxReplySpan limits the size of the bitmap that detects duplicate values.
const maxReplySpan = 8 * maxReplyBytes

// findRepeats records a violation for every value that more than one add returned. The result is
// false if some replies could not be checked.
func findRepeats(first int64, all []*worker, broken *violations) bool {
	top, complete := first, true
	for _, w := range all {
		top, complete = max(top, w.replies.last), complete && !w.replies.cut
	}
	span := top - first
	if span < 0 || span > maxReplySpan {
		return false
	}
	seen := make([]uint64, span/64+1)
	for _, w := range all {
		w.replies.each(first, func(v int64) {
			i := uint64(v - first)
			word, bit := i/64, uint64(1)<<(i%64)
			if seen[word]&bit != 0 {
				broken.note("two adds both returned %d", v)
			}
			seen[word] |= bit
		})
	}
	return complete
}
