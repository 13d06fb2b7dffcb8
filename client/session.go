package client

import "slices"

// sessionWindow is how many unsettled sequence numbers a shard allows in a session.
const sessionWindow = 1024

// maxWaits is how many waits a session can always have open. Their window has one slot of headroom.
const maxWaits = sessionWindow - 1

// session is this client's session on one shard. It is guarded by engine.mu. The fields that every
// write uses come first, so that they share a cache line.
type session struct {
	shard uint32
	// generation changes each time the session is opened or lost. It may wrap, because it is only
	// compared for equality, and no call waits for 2^31 sessions.
	generation uint32
	state      sessionState
	// waited is true if the session has ever been asked to number a blocking call.
	waited bool
	// nonBlocking is the sequence for most operations. The field "waits" is the sequence for
	// blocking operations.
	nonBlocking, waits sequence
	id                 string
	// opener is the stream on which the session was requested.
	opener *stream
	// failures is the number of consecutive failed attempts to open the session, up to maxCountedTries.
	failures int
	overflow overflow
}

// A sequence allocates the sequence numbers of a session. A number is settled once the caller of
// the numbered call has the result or has given up.
type sequence struct {
	// The field "last" is the highest number allocated. The field "settled" is the number up to
	// which all numbers are settled, except for the stragglers.
	last, settled uint64
	// open counts the sequence numbers above settled that are not settled yet.
	open int
	// headroom is the number of slots in the window that stay free.
	headroom uint64
	// waiting holds the calls that are waiting for a number. In an open session, blocking calls move on to its overflow queue.
	waiting callList
	// marks is a bitmap of the numbers that were settled out of order. The bitmap is indexed by
	// the sequence number modulo the window size.
	marks [sessionWindow / 64]uint64

	// The remaining fields are explained in ahead.go.

	// stragglers has the unsettled numbers that the window has passed, in ascending order.
	stragglers []uint64
	// untold counts the numbers that were settled out of order since the shard was last told, and since counts the
	// commands from then on.
	untold, since uint
	// abandoned holds the writes to locks that were given up.
	abandoned []abandonedWrite
}

// number makes sure that a command has a valid sequence number, and reports whether it succeeded.
// It never lets a command overtake the calls that are waiting for a number. A blocking command must
// already have a number. s may be nil.
func (s *session) number(c *command) bool {
	if s == nil || s.state != sessionOpen {
		return false
	}
	if c.number != 0 {
		return c.generation == s.generation
	}
	all := &s.nonBlocking
	if all.waiting.first != nil || !all.room() {
		return false
	}
	c.number, c.generation = all.take(), s.generation
	return true
}

// sequence returns the sequence for blocking commands if waits is true, and otherwise the sequence
// for the other commands.
func (s *session) sequence(waits bool) *sequence {
	if waits {
		return &s.waits
	}
	return &s.nonBlocking
}

// wanted reports whether any call is waiting for a number.
func (s *session) wanted() bool {
	return s.nonBlocking.waiting.first != nil || s.waits.waiting.first != nil || s.overflow.first() != nil
}

// remove removes the waiting calls for which the callback returns true.
func (s *session) remove(drop func(*call) bool) {
	for _, list := range s.overflow.lists() {
		list.remove(drop)
	}
	s.nonBlocking.waiting.remove(drop)
	s.waits.waiting.remove(drop)
}

type sessionState uint8

const (
	sessionNone sessionState = iota
	sessionOpening
	sessionPaused // opening failed; a timer will retry
	sessionOpen
)

// done returns the number up to which all numbers are settled.
func (s *sequence) done() uint64 {
	if len(s.stragglers) > 0 {
		return s.stragglers[0] - 1
	}
	return s.settled
}

// room reports whether there is a free number.
func (s *sequence) room() bool { return s.last-s.settled < sessionWindow-s.headroom }

// take allocates the next number.
func (s *sequence) take() uint64 {
	s.last++
	s.open++
	return s.last
}

// settle marks a number as settled, and reports whether settling the number made room in the
// window.
func (s *sequence) settle(n uint64) bool {
	if n <= s.settled || n > s.last {
		s.stragglers = slices.DeleteFunc(s.stragglers, func(other uint64) bool { return other == n })
		return false
	}
	if n == s.settled+1 && uint64(s.open) == s.last-s.settled { // no number was settled out of order
		s.settled, s.open = n, s.open-1
		return true
	}
	s.mark(n, true)
	s.open--
	before := s.settled
	for s.settled < s.last && s.marked(s.settled+1) {
		s.settled++
		s.mark(s.settled, false)
	}
	return s.settled != before
}

func (s *sequence) mark(n uint64, on bool) {
	bit := uint64(1) << (n % 64)
	word := &s.marks[n%sessionWindow/64]
	if on {
		*word |= bit
	} else {
		*word &^= bit
	}
}

func (s *sequence) marked(n uint64) bool {
	return s.marks[n%sessionWindow/64]&(1<<(n%64)) != 0
}

// forget resets the session, because the shard no longer knows the session.
func (s *session) forget() {
	s.state = sessionNone
	s.id = ""
	s.opener = nil
	s.generation++
	s.nonBlocking.forget()
	s.waits.forget()
}

func (s *sequence) forget() { *s = sequence{waiting: s.waiting, headroom: s.headroom} }
