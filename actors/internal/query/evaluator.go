package query

import (
	"math"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/keyspace"
)

// evaluator runs commands on copies of stored states, outside their shards. Nothing that the
// commands change is stored.
type evaluator struct {
	kind  Kind
	state kind.State
	undo  kind.State // nil unless the state is a kind.Undoer
	turn  *kind.Turn
	next  uint64 // returned by turn.Next; higher than every version or token in the states
	now   int64
	// abandoned is true if a goroutine that has not returned is still using the fields state and
	// turn.
	abandoned bool
}

func (s *Scanner) newEvaluator(k Kind) *evaluator {
	ev := &evaluator{kind: k, state: k.New(), next: math.MaxUint64, now: s.Time().UnixMilli()}
	ev.turn = kind.TestTurn{Now: ev.now, Next: func() uint64 { return ev.next }}.Turn()
	if _, ok := ev.state.(kind.Undoer); ok {
		ev.undo = k.New()
	}
	return ev
}

// value returns the reply to q.Get for a stored state, and reports whether the state still exists
// after any expiry that is due. A state that cannot be read is reported as existing, but has no
// value.
func (ev *evaluator) value(e *entry, q *Query) (value proto.Message, exists bool) {
	if q.Get == nil && ev.kind.UserCode {
		return nil, true
	}
	if ev.state.Decode(e.state) != nil {
		return nil, true
	}
	if due := ev.state.Due(); due != 0 && due <= ev.now && !ev.kind.UserCode { // see kind.Expired for the others
		if err := ev.apply(e.key, nil, nil); err != nil {
			return nil, true
		}
		if remaining, err := ev.state.Append(nil); err == nil && len(remaining) == 0 {
			return nil, false
		}
	}
	if q.Get == nil {
		return nil, true
	}
	command, reply := q.Get(e.key)
	if err := ev.apply(e.key, command, reply); err != nil {
		return nil, true
	}
	return reply, true
}

// tryImport applies the import of a key to a copy of its stored state.
func (ev *evaluator) tryImport(in *kind.Import, stored []byte) error {
	if err := keyspace.Check(in.GetKey()); err != nil {
		return err
	}
	ev.state = ev.kind.New()
	if len(stored) > 0 {
		if err := record.DecodeState(ev.state, stored); err != nil {
			return failure.Wrap(err, failure.Internal, "cannot decode the stored state: %v", err)
		}
		if due := ev.state.Due(); due != 0 && due <= ev.now {
			if err := ev.apply(in.GetKey(), nil, nil); err != nil {
				return err
			}
		}
	}
	return ev.apply(in.GetKey(), in, nil)
}

func (ev *evaluator) apply(key string, command, reply proto.Message) error {
	if u, ok := ev.state.(kind.Undoer); ok {
		u.Begin(ev.undo)
	}
	ev.turn.Enter(key)
	_, err := ev.state.Apply(ev.turn, command, reply)
	return err
}
