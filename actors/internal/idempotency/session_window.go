package idempotency

import (
	"cmp"
	"slices"
	"unsafe"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/sys/prefetch"
)

// Limits of a [Window].
const (
	// WindowSize is how far a number may be above the highest settled number.
	WindowSize = 1024
	// MaxWindowBytes limits the total size of the kept results. The last result may exceed the limit.
	MaxWindowBytes = 256 << 10
)

// Window holds the results of the numbers that the client has not settled yet. The zero value is
// an empty window.
type Window struct {
	// settled is the highest settled number. All lower numbers are settled too, except for the stragglers.
	settled uint64
	// results is a ring buffer that is indexed by number modulo its length. The length is a
	// power of two and at most WindowSize.
	results []Result
	top     uint64 // no number above top has a result; at most settled + len(results)
	bytes   int    // total size of the results
	// stragglers has the unsettled numbers below settled, in ascending order.
	stragglers []straggler
}

// straggler is a number with its result, which may be empty.
type straggler struct {
	Result

	number uint64
}

// minResults is the least length of a ring buffer that has been allocated.
const minResults = 8

// smallReply is the size of the longest encoded reply that is stored inline in a Result.
const smallReply = 22

// Result is the first reply or refusal that was given for a number.
type Result struct {
	large *largeResult // set for a refusal, or for a reply that does not fit in the field small
	state resultState
	size  uint8 // the number of bytes used in the field small
	small [smallReply]byte
}

type resultState uint8

const (
	resultNone resultState = iota
	resultSmall
	resultLarge
)

type largeResult struct {
	reply   []byte
	refusal *failure.Error // nil for a reply
	bytes   int            // the size that counts toward MaxBytes
}

// Settled returns the number up to which all numbers are settled.
func (w *Window) Settled() uint64 {
	if w.IsSparse() {
		return w.stragglers[0].number - 1
	}
	return w.settled
}

// IsSparse reports whether a number is settled although a lower one is not.
func (w *Window) IsSparse() bool { return len(w.stragglers) > 0 }

// IsSettled reports whether a number is settled.
func (w *Window) IsSettled(number uint64) bool {
	return number <= w.settled && w.straggler(number) == nil
}

// IsBeyond reports whether a number is too high for the window.
func (w *Window) IsBeyond(number uint64) bool {
	return number > w.settled && number-w.settled > WindowSize
}

// straggler returns the slot for the result of a number, or nil if that number is not a straggler.
func (w *Window) straggler(number uint64) *Result {
	i, found := slices.BinarySearchFunc(w.stragglers, number, func(s straggler, n uint64) int { return cmp.Compare(s.number, n) })
	if !found {
		return nil
	}
	return &w.stragglers[i].Result
}

// IsEmpty reports whether the window is known to have neither results nor stragglers.
func (w *Window) IsEmpty() bool { return w.top <= w.settled && !w.IsSparse() }

// Bytes returns the total size of the kept results.
func (w *Window) Bytes() int { return w.bytes }

// Settle marks the given number and all lower ones as settled, and drops their results. It returns
// the change of the window's weight.
func (w *Window) Settle(to uint64) (delta int) {
	before := w.Weight()
	if w.IsSparse() {
		w.dropStragglers(to, nil)
	}
	w.advance(to)
	return w.Weight() - before
}

// SettleExcept settles the numbers up to a given one, except for some lower ones, which must be in ascending order. A
// number that is settled stays so. SettleExcept reports whether the window has changed.
func (w *Window) SettleExcept(to uint64, except []uint64) (changed bool) {
	before := len(w.stragglers)
	w.dropStragglers(to, except)
	if to <= w.settled {
		return len(w.stragglers) < before
	}
	for _, n := range except {
		if n <= w.settled {
			continue
		}
		added := straggler{number: n}
		if r := w.Find(n); r != nil {
			added.Result, *r = *r, Result{}
		}
		w.stragglers = append(w.stragglers, added)
	}
	w.advance(to)
	return true
}

func (w *Window) dropStragglers(to uint64, except []uint64) {
	w.stragglers = slices.DeleteFunc(w.stragglers, func(s straggler) bool {
		for len(except) > 0 && except[0] < s.number {
			except = except[1:]
		}
		settled := s.number <= to && (len(except) == 0 || except[0] != s.number)
		if settled {
			w.drop(&s.Result)
		}
		return settled
	})
	if len(w.stragglers) == 0 {
		w.stragglers = nil
	}
}

// advance raises w.settled.
func (w *Window) advance(to uint64) {
	for n := min(to, w.top); n > w.settled; n-- {
		w.drop(w.at(n))
	}
	w.settled = max(w.settled, to)
	w.top = max(w.top, w.settled)
}

// Find returns the result of a number, or nil if there is none. The result is valid until the
// window changes.
func (w *Window) Find(number uint64) *Result {
	var r *Result
	if number <= w.settled {
		r = w.straggler(number)
	} else if number-w.settled <= uint64(len(w.results)) {
		r = w.at(number)
	}
	if r == nil || r.state == resultNone {
		return nil
	}
	return r
}

// Accepts reports whether number is unused and its result would fit in a window that is not sparse. The lowest
// unsettled number is exempt from MaxBytes, because the client must settle that number to free
// space.
func (w *Window) Accepts(number uint64) bool {
	return number > w.settled && number-w.settled <= WindowSize && (number > w.top || w.Find(number) == nil) &&
		(w.bytes < MaxWindowBytes || number == w.settled+1)
}

// Forget removes the result of a number, so that the number can be used again.
func (w *Window) Forget(number uint64) {
	if r := w.Find(number); r != nil {
		w.drop(r)
	}
}

func (w *Window) erase(upTo uint64) (changed bool) {
	one := func(n uint64) {
		if r := w.Find(n); r != nil && (r.large == nil || r.large.refusal == nil || r.large.refusal.Reason != failure.Purged) {
			w.drop(r)
			w.KeepRefusal(n, record.ErrPurged)
			changed = true
		}
	}
	for n := min(upTo, w.top); n > w.settled; n-- {
		one(n)
	}
	for _, s := range w.stragglers {
		if s.number <= upTo {
			one(s.number)
		}
	}
	return changed
}

func (w *Window) drop(r *Result) {
	w.bytes -= int(r.size)
	if r.large != nil {
		w.bytes -= r.large.bytes
	}
	*r = Result{}
}

// KeepReply stores a copy of an encoded reply as the result of a number. The number must not have
// a result yet, be settled, or be beyond the window.
func (w *Window) KeepReply(number uint64, reply []byte) {
	if len(reply) > smallReply {
		w.keepLarge(number, &largeResult{reply: append([]byte(nil), reply...), bytes: len(reply)})
		return
	}
	r := w.reserve(number, len(reply))
	r.state, r.size = resultSmall, uint8(len(reply))
	copy(r.small[:], reply)
}

// KeepRefusal is like [Window.KeepReply] for a refusal. It drops the parts of e that are not
// stored, so that a retry gets the same error before and after a restart.
func (w *Window) KeepRefusal(number uint64, e *failure.Error) {
	e = record.KeptRefusal(e)
	w.keepLarge(number, &largeResult{refusal: e, bytes: record.RefusalBytes(e)})
}

func (w *Window) keepLarge(number uint64, large *largeResult) {
	*w.reserve(number, large.bytes) = Result{state: resultLarge, large: large}
}

// reserve returns the empty slot for a result of the given size.
func (w *Window) reserve(number uint64, bytes int) *Result {
	w.bytes += bytes
	if number <= w.settled {
		return w.straggler(number)
	}
	if number-w.settled > uint64(len(w.results)) {
		w.grow(number)
	}
	w.top = max(w.top, number)
	return w.at(number)
}

func (w *Window) at(number uint64) *Result {
	return &w.results[number&uint64(len(w.results)-1)]
}

// Guess returns an address to prefetch for a number, or nil. It is the number's slot unless the ring
// buffer has grown. Any goroutine may call Guess.
func (w *Window) Guess(number uint64) unsafe.Pointer {
	if ring := (*[minResults]Result)(prefetch.Pointer(unsafe.Pointer(&w.results))); ring != nil {
		return unsafe.Pointer(&ring[number%minResults])
	}
	return nil
}

// grow enlarges the ring buffer so that the buffer has a slot for the given number.
func (w *Window) grow(number uint64) {
	size := max(len(w.results), minResults)
	for uint64(size) < number-w.settled {
		size *= 2
	}
	old := *w
	w.results = make([]Result, size)
	for n := w.settled + 1; n > w.settled && n <= w.top; n++ {
		if r := old.Find(n); r != nil {
			*w.at(n) = *r
		}
	}
}

// Weight returns the window's part of [Session.Weight].
func (w *Window) Weight() int { return (len(w.results)+len(w.stragglers))/4 + w.bytes/128 }

func (w *Window) size() int {
	return w.bytes + 24*(int(min(w.top-w.settled, uint64(len(w.results))))+len(w.stragglers))
}

// Value returns the encoded reply or the refusal. The caller must not modify the returned values.
func (r *Result) Value() (reply []byte, refusal *failure.Error) {
	if r.large != nil {
		return r.large.reply, r.large.refusal
	}
	return r.small[:r.size], nil
}
