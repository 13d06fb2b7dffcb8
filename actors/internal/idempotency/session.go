package idempotency

import (
	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/wire/invoke"
)

// SessionIDBytes is the length of a session's ID.
const SessionIDBytes = 16

// SessionKindName is the name of [SessionKind]. No user-defined kind can have this name, because of the dollar
// sign.
const SessionKindName = "$session"

// SessionKind is the kind of the grains that hold sessions. A grain's key is the session's ID.
type SessionKind struct{}

// Name implements kind.Kind.
func (SessionKind) Name() string { return SessionKindName }

// New implements kind.Kind.
func (SessionKind) New() kind.State { return &Session{} }

// Session is the state of one client's session at one shard. The zero value is a closed session.
type Session struct {
	// Expires is the expiry time in Unix milliseconds on the shard's clock, or 0 if the session
	// is closed.
	Expires int64
	// Used is the time of the last use on the shard's clock. Used is not stored.
	Used int64
	// Waits holds the results of operations that may block, such as acquiring a lock, and Default
	// holds all others. The two windows are numbered separately so that an operation that blocks
	// for a long time does not keep the later numbers from being settled.
	Default, Waits Window
}

// IsOpen reports whether the session has been opened and not closed since.
func (s *Session) IsOpen() bool { return s.Expires != 0 }

// Window returns the window that an operation's number belongs to.
func (s *Session) Window(in *invoke.Session) *Window {
	if in.Waits {
		return &s.Waits
	}
	return &s.Default
}

// SessionNumbers holds a number of each of a session's two windows.
type SessionNumbers struct{ Default, Waits uint64 }

// Highest returns the numbers above which the session has no results.
func (s *Session) Highest() SessionNumbers { return SessionNumbers{s.Default.top, s.Waits.top} }

// Erase replaces the results up to the given numbers with record.ErrPurged, and reports whether that has
// changed any.
func (s *Session) Erase(upTo SessionNumbers) bool {
	changed := s.Default.erase(upTo.Default)
	return s.Waits.erase(upTo.Waits) || changed
}

// Weight returns the session's extra weight toward the resident limit. About every 128 bytes count
// as one more grain.
func (s *Session) Weight() int { return s.Default.Weight() + s.Waits.Weight() }

// Size implements kind.Sizer. The encoded record is at most a few bytes larger than the returned
// size.
func (s *Session) Size() int { return s.Default.size() + s.Waits.size() }

// Apply implements kind.State. It always fails, because the shard changes sessions directly.
func (*Session) Apply(*kind.Turn, proto.Message, proto.Message) (bool, error) {
	return false, failure.New(failure.UnknownMethod, "a session has no methods")
}

// Assign implements kind.State. It does nothing, because a session has no turns to undo.
func (*Session) Assign(kind.State) {}

// Due implements kind.State.
func (s *Session) Due() int64 { return s.Expires }
