package client

// sessionWindow is how many unsettled sequence numbers a shard allows in a session.
const sessionWindow = 1024

// session is this client's session on one shard. It is guarded by engine.mu.
type session struct {
	shard uint32
	state sessionState
	id    string
	// generation changes each time the session is opened or lost.
	generation uint32
	// nonBlocking is the sequence for most operations. The field "waits" is the sequence for
	// blocking operations.
	nonBlocking, waits sequence
	// opener is the stream on which the session was requested.
	opener *stream
	// failures is the number of consecutive failed attempts to open the session.
	failures int
}

// A sequence allocates the sequence numbers of a session. A number is settled once the caller of
// the numbered call has the result or has given up.
type sequence struct {
	// The field "last" is the highest number allocated. The field "settled" is the number up to
	// which all numbers are settled.
	last, settled uint64
	// open counts the sequence numbers that are not settled yet.
	open int
	// reserved is the number of slots in the window that are set aside for engine.renumber.
	reserved uint64
	// waiting holds the calls that are waiting for a number.
	waiting callList
	// marks is a bitmap of the numbers that were settled out of order. The bitmap is indexed by
	// the sequence number modulo the window size.
	marks [sessionWindow / 64]uint64
}

// sequence returns the sequence that c is numbered in.
func (s *session) sequence(c *call) *sequence {
	if c.waits {
		return &s.waits
	}
	return &s.nonBlocking
}

// wanted reports whether any call is waiting for a number.
func (s *session) wanted() bool {
	return s.nonBlocking.waiting.first != nil || s.waits.waiting.first != nil
}

// remove removes the waiting calls for which the callback returns true.
func (s *session) remove(drop func(*call) bool) {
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

// room reports whether there is a free number.
func (s *sequence) room() bool { return s.last-s.settled < sessionWindow-s.reserved }

// remaining returns how many numbers are free.
func (s *sequence) remaining() uint32 {
	return uint32(sessionWindow - s.reserved - min(s.last-s.settled, sessionWindow-s.reserved))
}

// take allocates n consecutive numbers and returns the first. The numbers may occupy reserved
// slots of the window.
func (s *sequence) take(n uint32) uint64 {
	first := s.last + 1
	s.last += uint64(n)
	s.open += int(n)
	return first
}

// settleRange settles n consecutive numbers.
func (s *sequence) settleRange(first uint64, n uint32) (room bool) {
	if first != s.settled+1 || n == 0 {
		for i := range uint64(n) {
			room = s.settle(first+i) || room
		}
		return room
	}
	s.settled += uint64(n) - 1
	s.open -= int(n) - 1
	return s.settle(s.settled + 1)
}

// settle marks a number as settled, and reports whether settling the number made room in the
// window.
func (s *sequence) settle(n uint64) bool {
	if n <= s.settled || n > s.last {
		return false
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
	s.state, s.id, s.opener = sessionNone, "", nil
	s.generation++
	s.nonBlocking.forget()
	s.waits.forget()
}

func (s *sequence) forget() { *s = sequence{waiting: s.waiting, reserved: s.reserved} }

// settledFor returns the numbers up to which the session's two sequences are settled. The first
// result is for the sequence that c uses, and the second is for the other sequence.
func (s *session) settledFor(c *call) (own, other uint64) {
	if c.waits {
		return s.waits.settled, s.nonBlocking.settled
	}
	return s.nonBlocking.settled, s.waits.settled
}
