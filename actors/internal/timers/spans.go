package timers

import (
	"encoding/binary"
	"math"
	"slices"

	"github.com/quern-io/quern/actors/internal/record"
)

const (
	// maxSpans limits the size of a set of spans, and with it the number of scans for one page.
	maxSpans = 8
	// minDistance is the distance in milliseconds up to which two spans are joined, to save a scan.
	minDistance = 1000
	// forever is the latest due time.
	forever = math.MaxInt64
)

// A span is a range of due times that includes both ends. Neither end is negative.
type span struct{ first, last int64 }

// keys returns the span's part of the timer table. The span of all times also includes any malformed keys.
func (s span) keys() (from, to []byte) {
	from, to = []byte{record.TableTimer}, []byte{record.TableTimer + 1}
	if s.first > 0 {
		from = binary.BigEndian.AppendUint64(from, uint64(s.first))
	}
	if s.last < forever {
		to = binary.BigEndian.AppendUint64([]byte{record.TableTimer}, uint64(s.last+1))
	}
	return from, to
}

// spans is a set of due times. To stay small, it may include times that were never added.
type spans struct {
	list []span // disjoint, and in ascending order
}

// add includes a span. If the set becomes too large, it loses precision far from the time now.
func (s *spans) add(added span, now int64) {
	i := 0
	for i < len(s.list) && added.first-s.list[i].last > minDistance {
		i++
	}
	end := i
	for end < len(s.list) && s.list[end].first-added.last <= minDistance {
		added = span{min(added.first, s.list[end].first), max(added.last, s.list[end].last)}
		end++
	}
	s.list = slices.Replace(s.list, i, end, added)
	for len(s.list) > maxSpans {
		joined := len(s.list) - 2
		if s.list[maxSpans/2].first <= now {
			joined = 0
		}
		s.list[joined].last = s.list[joined+1].last
		s.list = slices.Delete(s.list, joined+1, joined+2)
	}
}

// take moves all times from another set into s.
func (s *spans) take(other *spans, now int64) {
	for _, one := range other.list {
		s.add(one, now)
	}
	other.list = other.list[:0]
}

// clip returns a new set with the times of s that are within the given span.
func (s *spans) clip(to span) spans {
	var part spans
	for _, one := range s.list {
		one = span{max(one.first, to.first), min(one.last, to.last)}
		if one.first <= one.last {
			part.list = append(part.list, one)
		}
	}
	return part
}
