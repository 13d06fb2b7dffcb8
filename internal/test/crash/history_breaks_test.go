//go:build long

package crash

import (
	"slices"
	"sync/atomic"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
)

// TestHistoriesAreNoticed injects bugs into the node, and checks that each bug makes a history
// non-linearizable.
func TestHistoriesAreNoticed(t *testing.T) {
	t.Parallel()
	noticed(t, map[string]breaks{
		"replies do not wait for the commit":    {store: ungated},
		"tokens and versions start anew":        {kind: func(k actors.Kind) actors.Kind { return brokenKind{Kind: k, next: fromOne} }},
		"a token is given twice":                {kind: func(k actors.Kind) actors.Kind { return brokenKind{Kind: k, next: twice} }},
		"the queue is read in the wrong order":  {kind: func(k actors.Kind) actors.Kind { return brokenKind{Kind: k, reversed: true} }},
		"a lock that is held is granted":        {kind: func(k actors.Kind) actors.Kind { return brokenKind{Kind: k, generous: true} }},
		"a lock is forgotten by who reads it":   {kind: func(k actors.Kind) actors.Kind { return brokenKind{Kind: k, forgetful: true} }},
		"what has been written is undone later": {store: lagging},
	}, func(t *testing.T, seed uint64, b breaks) []string {
		t.Helper()
		_, wrong := history(t, seed, b)
		return wrong
	})
}

// ungated returns a store that claims not to be durable, so replies do not wait for commits.
func ungated(inner storage.Store) storage.Store { return faultstore.WrapAs(inner, false) }

// lagging returns a store that drops every twentieth commit, so later reads return old states.
func lagging(inner storage.Store) storage.Store {
	var commits atomic.Int64
	s := faultstore.Wrap(inner)
	s.OnCommit(func(c faultstore.Commit) []storage.Verdict {
		if commits.Add(1)%20 == 0 { // report success without writing
			return make([]storage.Verdict, len(c.Batches))
		}
		return c.Do()
	})
	return s
}

// brokenKind wraps a kind and injects the bugs that the wrapper's fields select.
type brokenKind struct {
	actors.Kind

	next      func(*uint64) uint64
	reversed  bool
	generous  bool
	forgetful bool
}

// fromOne is a bug that numbers each state's versions or tokens from 1, and starts over when the
// state is reloaded.
func fromOne(n *uint64) uint64 {
	*n++
	return *n
}

// This function injects a bug that hands out each version or token twice.
func twice(n *uint64) uint64 {
	*n++
	return *n / 2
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
		if s.grants%10 == 0 && err == nil && !out.GetHeld() {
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
