package locals

import (
	"container/heap"
	"context"
	"errors"
	"log/slog"
	"runtime/debug"
	"time"
)

// CloseLimit is how long a node waits for a value to be closed.
const CloseLimit = 5 * time.Second

// Definition describes how to open and close a value. Values are identified by their grain and by
// the address of their Definition.
type Definition struct {
	// Open returns the value of the grain with the given key. Its context ends just before the
	// value is closed, or when all users have stopped waiting for Open.
	Open func(ctx context.Context, key string) (any, error)
	// Close is called once for each value that Open has returned without an error.
	Close func(any)
}

// value is one local value, from the first request for it until it is gone.
type value struct {
	definition *Definition
	grain      Grain
	cancel     context.CancelFunc
	opened     chan struct{} // closed once the fields content and err are final
	gone       chan struct{}
	content    any
	err        error

	// Set.mu guards the fields below. Times and durations are in milliseconds.
	users    int
	ready    bool // the open function has succeeded
	retired  bool
	evicted  bool  // the value is retired when its last user leaves
	idleFor  int64 // 0 if the value stays open in an idle grain
	activeAt int64 // when the grain or the value was last used
	checkAt  int64 // the value's priority in Set.unused; at most idleAt()
	index    int   // the value's index in Set.unused, or -1
}

func (v *value) idleAt() int64 { return v.activeAt + v.idleFor }

var errOpenPanicked = errors.New("the function that opens a local value panicked; see the node's log")

// open opens a value once its predecessors are gone.
func (s *Set) open(ctx context.Context, v *value, predecessors []*value) {
	defer func() {
		if v.err == nil {
			s.counts.Opened.Add(1)
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		v.ready = v.err == nil
		if !v.ready {
			s.retire(v)
		}
		close(v.opened)
	}()
	for _, p := range predecessors {
		<-p.gone
	}
	v.err = ctx.Err()
	if v.err != nil {
		return
	}
	v.err = errOpenPanicked
	s.protect(v, "open", func() {
		v.content, v.err = v.definition.Open(ctx, v.grain.Key)
		if v.err != nil && ctx.Err() == nil {
			s.counts.Failures.Add(1)
		}
	})
}

// close closes a value that is retired and has no users. If the value is still opening, close
// waits for the result first. The value is gone after CloseLimit at the latest.
func (s *Set) close(v *value) {
	defer s.forget(v)
	v.cancel()
	closed := make(chan struct{})
	go func() {
		defer close(closed)
		<-v.opened
		if v.err == nil {
			defer s.counts.Closed.Add(1)
			s.protect(v, "close", func() { v.definition.Close(v.content) })
		}
	}()
	limit := time.NewTimer(CloseLimit)
	defer limit.Stop()
	select {
	case <-closed:
	case <-limit.C:
		function := "open"
		select {
		case <-v.opened:
			function = "close"
		default:
		}
		s.counts.Failures.Add(1)
		s.logger(v, function).Warn("a local value's open or close function has not returned; the node no longer waits for it", slog.Duration("limit", CloseLimit))
	}
}

// protect runs a value's open or close function. If that function panics or ends its goroutine,
// protect logs and counts the failure.
func (s *Set) protect(v *value, function string, run func()) {
	returned := false
	defer func() {
		if !returned {
			s.counts.Failures.Add(1)
			s.logger(v, function).Error("a local value's open or close function panicked", slog.Any("panic", recover()), slog.String("stack", string(debug.Stack())))
		}
	}()
	run()
	returned = true
}

func (s *Set) logger(v *value, function string) *slog.Logger {
	return s.log.With(slog.String("kind", v.grain.Kind), slog.String("key", v.grain.Key), slog.String("function", function))
}

// unusedValues is a heap of the open values that have no users, ordered by the field checkAt.
type unusedValues []*value

// Len implements heap.Interface.
func (h *unusedValues) Len() int { return len(*h) }

// Less implements heap.Interface.
func (h *unusedValues) Less(i, j int) bool { return (*h)[i].checkAt < (*h)[j].checkAt }

// Swap implements heap.Interface.
func (h *unusedValues) Swap(i, j int) {
	all := *h
	all[i], all[j] = all[j], all[i]
	all[i].index, all[j].index = i, j
}

// Push implements heap.Interface.
func (h *unusedValues) Push(x any) {
	v, _ := x.(*value)
	v.index = len(*h)
	*h = append(*h, v)
}

// Pop implements heap.Interface.
func (h *unusedValues) Pop() any {
	last := len(*h) - 1
	v := (*h)[last]
	(*h)[last], v.index = nil, -1
	*h = (*h)[:last]
	return v
}

// remove removes v if it is in the heap.
func (h *unusedValues) remove(v *value) {
	if v.index >= 0 {
		heap.Remove(h, v.index)
	}
}
