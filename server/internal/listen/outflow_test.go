package listen

import (
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

const eighth = 1 << 20

// reader is a client that holds an eighth of the memory.
type reader struct {
	*Outflow

	gone atomic.Bool
}

func (r *reader) Disconnect() {
	r.gone.Store(true)
	r.Close()
}

func newReaders(m *Memory, n int, prepare func(*Outflow)) (all []*reader) {
	for range n {
		r := new(reader)
		r.Outflow = m.NewOutflow(r)
		prepare(r.Outflow)
		r.Add(eighth)
		all = append(all, r)
	}
	return all
}

func wantGone(t *testing.T, all []*reader, want ...int) {
	t.Helper()
	synctest.Wait()
	var gone []int
	for i, r := range all {
		if r.gone.Load() {
			gone = append(gone, i)
		}
	}
	if !slices.Equal(gone, want) {
		t.Errorf("the clients %v are disconnected, want %v", gone, want)
	}
}

func TestOnlyStalledClientsMakeRoomForReads(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m := NewMemory(8 * eighth)
		all := newReaders(m, readReplies, func(*Outflow) {})
		next := m.NewOutflow(new(reader))
		time.Sleep(stalledAfter - time.Second)
		if _, refused := next.Reserve(eighth); refused == nil {
			t.Error("a reply has found room")
		}
		wantGone(t, all)
		all[0].Progress()
		time.Sleep(time.Second)
		if _, refused := next.Reserve(eighth); refused != nil {
			t.Error(refused)
		}
		wantGone(t, all, 1)
		if m.Take(Watch, 2*eighth) == nil {
			t.Error("a watch has found room")
		}
		wantGone(t, all, 1, 2)
		if refused := m.Take(Watch, 2*eighth); refused != nil {
			t.Error(refused)
		}
	})
}

func TestRepliesToWritesDisplaceClientsButNotNodes(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m := NewMemory(8 * eighth)
		all := slices.Concat(newReaders(m, 1, (*Outflow).Spare), newReaders(m, allReplies+1, func(*Outflow) {}))
		wantGone(t, all, 1, 2)
		all[1].Add(eighth)
		all[1].Release(eighth)
		if used := m.Used(); used != allReplies*eighth {
			t.Errorf("%d bytes are in use", used)
		}
	})
}

func TestAReplyMayExceedTheMemory(t *testing.T) {
	t.Parallel()
	f := NewMemory(8 * eighth).NewOutflow(new(reader))
	if _, refused := f.Reserve(100 * eighth); refused != nil {
		t.Error(refused)
	}
}
