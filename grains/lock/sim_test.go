package lock_test

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains/lock"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/kind/fragment"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// This constant is the time at which tests begin, in Unix milliseconds.
const now = int64(1_000_000)

// lockSim simulates the shard. It holds parked calls, resumes the woken ones, and runs the lock's
// timer turns.
type lockSim struct {
	tb    testing.TB
	kind  lock.Kind
	store lockStore
	lock  kind.State
	undo  kind.State
	now   int64
	token uint64
	// the number of turns that have changed the record, and of those that watchers see
	commits, events int
	// the waiting calls, in the order in which they parked
	parked []*quernv1.LockServiceAcquireRequest
	// the owners whose calls run next
	woken []string
	// the owners whose calls are never resumed
	deaf map[string]bool
	// onResult receives the results of calls that were parked.
	onResult func(owner string, a *quernv1.LockServiceAcquireResponse, err error)
}

func newLockSim(tb testing.TB) *lockSim {
	tb.Helper()
	return &lockSim{
		tb: tb, lock: lock.Kind{}.New(), undo: lock.Kind{}.New(), now: now, deaf: map[string]bool{},
		store:    lockStore{fragments: map[uint64][]byte{}},
		onResult: func(string, *quernv1.LockServiceAcquireResponse, error) {},
	}
}

func (s *lockSim) turn(resumed bool) *kind.Turn {
	return kind.TestTurn{
		Key: "k", Now: s.now, Resumed: resumed,
		Next: func() uint64 { s.token++; return s.token },
		Wake: func(owner string) { s.woken = append(s.woken, owner) },
	}.Turn()
}

func (s *lockSim) record() []byte {
	s.tb.Helper()
	b, err := s.lock.Append(nil)
	if err != nil {
		s.tb.Fatal(err)
	}
	return b
}

// apply runs one turn. It fails the test if the turn changes the lock without reporting a change.
func (s *lockSim) apply(resumed bool, command, reply proto.Message) error {
	s.tb.Helper()
	before, due := s.record(), s.lock.Due()
	undoer, _ := s.lock.(kind.Undoer)
	undoer.Begin(s.undo)
	changed, err := s.lock.Apply(s.turn(resumed), command, reply)
	var parked *kind.Parked
	if err != nil && !errors.As(err, &parked) {
		undoer.Undo()
		changed = false
	}
	if changed {
		s.commits++
		if !s.lock.(kind.Quieter).Quiet() {
			s.events++
		}
	}
	if !changed && (!bytes.Equal(before, s.record()) || s.lock.Due() != due) {
		s.tb.Fatalf("%T changed the record and says it did not", command)
	}
	s.check()
	return err
}

// check verifies that the state's methods agree with the state's record.
func (s *lockSim) check() {
	s.tb.Helper()
	b := s.record()
	sizer, _ := s.lock.(kind.Sizer)
	if size := sizer.Size() + s.lock.(fragment.State).Unchanged(); len(b) > 2*size || size > 2*len(b)+64+32*len(s.store.fragments) {
		s.tb.Fatalf("size %d of a record of %d bytes", size, len(b))
	}
	pinner, _ := s.lock.(kind.Pinner)
	if empty := len(b) == 0; pinner.Pinned() == empty || (s.lock.Due() == 0) != empty {
		s.tb.Fatalf("a record of %d bytes, due %d, pinned %v", len(b), s.lock.Due(), pinner.Pinned())
	}
}

// call runs a command as the shard would: first any timer turn that is due, then the command, and
// then the calls that were woken.
func (s *lockSim) call(command, reply proto.Message) error {
	s.tb.Helper()
	s.due()
	err := s.apply(false, command, reply)
	if parked, waits := errors.AsType[*kind.Parked](err); waits {
		q, ok := command.(*quernv1.LockServiceAcquireRequest)
		if !ok || parked.Waiter != q.GetOwner() {
			s.tb.Fatalf("%v parks under %q", command, parked.Waiter)
		}
		s.parked = append(s.parked, q)
	}
	s.resume()
	return err
}

func (s *lockSim) due() {
	s.tb.Helper()
	if at := s.lock.Due(); at == 0 || at > s.now {
		return
	}
	if err := s.apply(false, nil, nil); err != nil {
		s.tb.Fatal(err)
	}
	if at := s.lock.Due(); at != 0 && at <= s.now {
		s.tb.Fatalf("due at %d after the due turn of %d", at, s.now)
	}
	s.resume()
}

// resume runs woken calls until none are left.
func (s *lockSim) resume() {
	s.tb.Helper()
	for len(s.woken) > 0 {
		owner := s.woken[0]
		s.woken = s.woken[1:]
		if s.deaf[owner] {
			continue
		}
		for _, q := range s.take(owner) {
			a := &quernv1.LockServiceAcquireResponse{}
			err := s.apply(true, q, a)
			if errors.As(err, new(*kind.Parked)) {
				s.parked = append(s.parked, q)
				continue
			}
			s.onResult(owner, a, err)
		}
	}
}

// take removes and returns the parked calls of an owner.
func (s *lockSim) take(owner string) (taken []*quernv1.LockServiceAcquireRequest) {
	s.parked = slices.DeleteFunc(s.parked, func(q *quernv1.LockServiceAcquireRequest) bool {
		if q.GetOwner() != owner {
			return false
		}
		taken = append(taken, q)
		return true
	})
	return taken
}

// advance advances the clock and runs a timer turn whenever the lock is due.
func (s *lockSim) advance(d time.Duration) {
	s.tb.Helper()
	until := s.now + d.Milliseconds()
	for at := s.lock.Due(); at != 0 && at <= until; at = s.lock.Due() {
		s.now = max(s.now, at)
		s.due()
	}
	s.now = until
}

// cancel cancels an owner's parked calls.
func (s *lockSim) cancel(owner string) (changed bool) {
	s.tb.Helper()
	calls := s.take(owner)
	if len(calls) == 0 {
		return false
	}
	undoer, _ := s.lock.(kind.Undoer)
	undoer.Begin(s.undo)
	canceler, _ := s.lock.(kind.Canceler)
	changed = canceler.Cancel(s.turn(false), calls[0])
	s.check()
	s.resume()
	return changed
}

// reload simulates a crash or a move of the shard, after which only the stored records remain.
func (s *lockSim) reload() {
	s.tb.Helper()
	due := s.lock.Due()
	s.lock = s.load()
	s.undo = lock.Kind{}.New()
	s.parked = nil
	s.woken = nil
	if s.lock.Due() != due {
		s.tb.Fatalf("due %d, the timer table says %d", s.lock.Due(), due)
	}
}

func (s *lockSim) get() *quernv1.LockServiceGetResponse {
	s.tb.Helper()
	a := &quernv1.LockServiceGetResponse{}
	if err := s.call(&quernv1.LockServiceGetRequest{Key: "k"}, a); err != nil {
		s.tb.Fatal(err)
	}
	return a
}

// String describes the holders and the waiters.
func (s *lockSim) String() string {
	a := s.get()
	var b strings.Builder
	b.WriteString("  [")
	for i, h := range a.GetHolders() {
		if i > 0 {
			b.WriteString(", ")
		}
		fmt.Fprintf(&b, "%s#%d %v", h.GetOwner(), h.GetToken(), h.GetTtl().AsDuration())
		if h.GetShared() {
			b.WriteString(" shared")
		}
		if h.GetUnconfirmed() {
			b.WriteString(" unconfirmed")
		}
	}
	for i, w := range a.GetQueue() {
		b.WriteString(map[bool]string{true: " | ", false: ", "}[i == 0] + w.GetOwner())
		if w.GetShared() {
			b.WriteString(" shared")
		}
		if w.GetAway() {
			b.WriteString(" away")
		}
	}
	return b.String() + "]"
}

// formatResult formats a reply or an error for the scenario output.
func formatResult(err error, format string, args ...any) string {
	var e *failure.Error
	switch {
	case errors.As(err, new(*kind.Parked)):
		return "waits"
	case errors.As(err, &e):
		return e.Reason.String() + ": " + e.Message
	case err != nil:
		return err.Error()
	default:
		return fmt.Sprintf(format, args...)
	}
}

func toldAcquire(a *quernv1.LockServiceAcquireResponse, err error) string {
	if !a.GetHeld() {
		return formatResult(err, "not held, %d wait", a.GetWaiters())
	}
	return formatResult(err, "held, token %d, ttl %v, %d wait", a.GetToken(), a.GetTtl().AsDuration(), a.GetWaiters())
}

func seconds(d time.Duration) *durationpb.Duration { return durationpb.New(d) }
