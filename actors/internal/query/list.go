package query

import (
	"bytes"
	"cmp"
	"context"
	"log/slog"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/sys/stack"
)

// Query asks for one page of the keys of a kind.
type Query struct {
	Kind, Prefix string
	// After is the cursor that the previous page returned. After is empty for the first page.
	After string
	// Most is the maximum number of keys in the page.
	Most int
	// Get returns a command that reads the value of a key, and an empty reply for that command. If
	// Get is nil, the page has no values.
	Get func(key string) (command, reply proto.Message)
}

// List calls the given function for each key of a page of the kind k, in byte order. It returns the
// cursor of the next page, which is empty after the last page. value is the reply to q.Get, or nil
// if q.Get is nil or the state cannot be read.
func (s *Scanner) List(ctx context.Context, k Kind, q *Query, found func(key string, value proto.Message)) (next string, err error) {
	if isolationOf(ctx) == nil {
		limiter := &s.memoOf(k.Name()).pages
		hasPlace, err := limiter.enter(ctx, q.Most, s.Remote)
		if err != nil {
			return "", err
		}
		defer limiter.leave(hasPlace)
	}
	p, ok := s.pages.Get().(*page)
	if !ok {
		p = &page{chunks: make([]chunk, s.Shards)}
	}
	defer s.pages.Put(p)
	err = s.readAllStates(ctx, k.Name(), q, p.chunks)
	if err := cmp.Or(ctx.Err(), err); err != nil {
		return "", err
	}
	complete := p.merge()
	ev, keys, size := s.newEvaluator(k), 0, 0
	for i := range p.order {
		if keys == q.Most || size > pageBytes {
			return next, nil
		}
		e := p.at(i)
		next = e.key
		size += len(e.state)
		if k.UserCode && kind.Expired(e.state, ev.now) {
			continue
		}
		if value, exists := s.valueOf(ctx, ev, &e, q); exists {
			found(e.key, value)
			keys++
		}
	}
	if complete {
		return "", nil
	}
	return next, nil
}

// valueOf is like ev.value, but applies DecodeTimeout if the kind is user-defined, because the
// kind's Upgrade function may hang. After a timeout the rest of the page has no values, so that
// each page leaks at most one goroutine.
func (s *Scanner) valueOf(ctx context.Context, ev *evaluator, e *entry, q *Query) (value proto.Message, exists bool) {
	if len(e.state) == 0 { // only the record of a deletion is left
		return nil, false
	}
	if !ev.kind.UserCode || q.Get == nil {
		return ev.value(e, q)
	}
	if ev.abandoned {
		return nil, true
	}
	own, done := entry{key: e.key, state: bytes.Clone(e.state)}, make(chan proto.Message, 1)
	go func() {
		stack.Reserve[[6 << 10]byte]() // for the decoder
		var value proto.Message
		defer func() { done <- value }() // also runs after runtime.Goexit
		value, _ = ev.value(&own, q)
	}()
	timeout := time.NewTimer(s.DecodeTimeout)
	defer timeout.Stop()
	select {
	case value = <-done:
		return value, true
	case <-timeout.C:
		s.Log.ErrorContext(ctx, "timed out decoding a grain's state while listing keys; the kind's Upgrade function or an unmarshaler has not returned",
			slog.String("kind", ev.kind.Name()), slog.String("key", e.key), slog.Duration("after", s.DecodeTimeout))
	case <-ctx.Done():
	}
	ev.abandoned = true
	return nil, true
}
