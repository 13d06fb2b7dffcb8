//go:build long

package sim_test

import (
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/grains/lock"
	"github.com/quern-io/quern/grains/mapentry"
	"github.com/quern-io/quern/grains/transaction"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// This file has the planted bugs of the built-in kinds.

// brokenKind wraps the kind of locks or of map entries, and injects the bugs that the wrapper's fields select.
type brokenKind struct {
	actors.Kind

	next      func(*uint64) uint64
	reversed  bool
	generous  bool
	forgetful bool
}

// wrap implements bug.kind.
func (k brokenKind) wrap(inner actors.Kind) actors.Kind {
	switch inner.(type) {
	case lock.Kind, mapentry.Kind:
		k.Kind = inner
		return k
	default:
		return inner
	}
}

// fromOne is a bug that numbers each state's versions or tokens from 1, and starts over when the
// state is reloaded.
func fromOne(n *uint64) uint64 {
	*n++
	return *n
}

// twice is a bug that issues each version or token twice.
func twice(n *uint64) uint64 {
	*n++
	return (*n + 1) / 2
}

func (k brokenKind) New() actors.State {
	s := &brokenState{State: k.Kind.New(), kind: k}
	if _, waits := s.State.(actors.Canceler); waits {
		return &brokenWaiting{s}
	}
	return s
}

type brokenState struct {
	actors.State

	kind   brokenKind
	number uint64
	grants int
}

// brokenWaiting is the brokenState of a kind whose calls can wait.
type brokenWaiting struct{ *brokenState }

func (s *brokenState) Apply(t *actors.Turn, command, reply proto.Message) (bool, error) {
	if s.kind.next != nil {
		t = t.WithNext(func() uint64 { return s.kind.next(&s.number) })
	}
	if out, ok := reply.(*quernv1.LockServiceAcquireResponse); ok && s.kind.generous {
		changed, err := s.State.Apply(t, command, reply)
		s.grants++
		if s.grants%3 == 0 && err == nil && !out.GetHeld() {
			out.Held, out.Token = true, t.Next()
		}
		return changed, err
	}
	return s.State.Apply(t, command, reply)
}

func (s *brokenState) Decode(record []byte) error {
	if s.kind.forgetful && len(record) > 0 {
		if _, waits := s.State.(actors.Canceler); waits {
			return nil
		}
	}
	if s.kind.reversed {
		if _, waits := s.State.(actors.Canceler); waits {
			var lock storev1.LockState
			if err := proto.Unmarshal(record, &lock); err != nil {
				return err
			}
			slices.Reverse(lock.Queue)
			var err error
			if record, err = proto.Marshal(&lock); err != nil {
				return err
			}
		}
	}
	return s.State.Decode(record)
}

func (s *brokenState) Assign(from actors.State) {
	switch f := from.(type) {
	case *brokenState:
		s.State.Assign(f.State)
	case *brokenWaiting:
		s.State.Assign(f.State)
	}
}

func (s *brokenWaiting) Cancel(t *actors.Turn, command proto.Message) bool {
	c, _ := s.State.(actors.Canceler)
	return c.Cancel(t, command)
}

func (s *brokenWaiting) Begin(log actors.State) {
	u, _ := s.State.(actors.Undoer)
	if l, ok := log.(*brokenWaiting); ok {
		u.Begin(l.State)
	}
}

func (s *brokenWaiting) Undo() {
	u, _ := s.State.(actors.Undoer)
	u.Undo()
}

func (s *brokenWaiting) Pinned() bool {
	p, _ := s.State.(actors.Pinner)
	return p.Pinned()
}

func (s *brokenWaiting) Size() int {
	p, _ := s.State.(actors.Sizer)
	return p.Size()
}

// brokenTransaction is a transaction kind that runs other steps than the requested ones.
type brokenTransaction struct {
	transaction.Kind

	change func([]actors.Step) []actors.Step
}

// wrap implements bug.kind.
func (k brokenTransaction) wrap(inner actors.Kind) actors.Kind {
	if _, ok := inner.(transaction.Kind); ok {
		return k
	}
	return inner
}

func (k brokenTransaction) Compose(command, reply proto.Message) ([]actors.Step, error) {
	steps, err := k.Kind.Compose(command, reply)
	if err == nil {
		steps = k.change(steps)
	}
	return steps, err
}

func dropConditions(steps []actors.Step) []actors.Step {
	return slices.DeleteFunc(steps, func(s actors.Step) bool { return s.Reply == nil })
}

// misdirectHalf redirects the puts and sets in the second half of a transaction to keys that are never
// read. The results of these operations still look correct.
func misdirectHalf(steps []actors.Step) []actors.Step {
	for i := len(steps) / 2; i < len(steps); i++ {
		switch steps[i].Command.(type) {
		case *quernv1.MapServicePutRequest, *quernv1.CounterServiceSetRequest:
			steps[i].Key += "lost"
		}
	}
	return steps
}

// misdirectCall redirects the first call of a transaction, if that may write, to a grain that is never read.
func misdirectCall(steps []actors.Step) []actors.Step {
	if first := &steps[0]; first.Call != nil && !first.ReadOnly {
		first.Key += "lost"
	}
	return steps
}
