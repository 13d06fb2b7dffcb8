// Package writekeys derives the idempotency keys of the writes that code makes which may run again: a slow handler, a
// task, or a route whose client repeats its request. Each run numbers its writes in the same way, so a later run gets
// the results of an earlier one.
package writekeys

import (
	"errors"
	"slices"
	"sync"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/cause/tag"
	"github.com/quern-io/quern/internal/values/packed"
	"github.com/quern-io/quern/internal/wire"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// Sequence numbers the writes of one run. Each group of writes, such as those to one grain, has its own numbers, so the
// order of the groups does not matter. The zero Sequence is ready to use, and is safe for concurrent use.
type Sequence struct {
	mu        sync.Mutex
	counts    map[string]int64
	unsettled []Write // writes whose numbers have no result
}

// Write is the position of a write in a Sequence.
type Write struct {
	Group  string
	Number int64 // begins at 1

	message protoreflect.FullName
	request []byte
	unused  bool // a token has caused its refusal, so it was not applied
}

// Next numbers a write. If the same write has failed without a result, this is its retry, and gets the same number.
// Otherwise the numbers would depend on which tries happened to fail.
func (s *Sequence) Next(group string, op *invoke.Operation) Write {
	w := Write{Group: group, message: proto.MessageName(op.Request)}
	request := Unsigned(op.Request)
	invoke.ClearTokens(request)                                               // the run may take its lock again before it retries
	w.request, _ = proto.MarshalOptions{Deterministic: true}.Marshal(request) // the write itself reports any error
	s.mu.Lock()
	defer s.mu.Unlock()
	i := slices.IndexFunc(s.unsettled, func(u Write) bool {
		return u.Group == group && u.message == w.message && packed.Equal(u.request, w.request)
	})
	if i < 0 && !op.Method.Many {
		// A run may act on a refusal with another write. If that had a new number, a later run could make both.
		i = slices.IndexFunc(s.unsettled, func(u Write) bool { return u.Group == group && u.unused })
	}
	if i >= 0 {
		w.Number = s.unsettled[i].Number
		s.unsettled = slices.Delete(s.unsettled, i, i+1)
		return w
	}
	if s.counts == nil {
		s.counts = make(map[string]int64)
	}
	s.counts[group]++
	w.Number = s.counts[group]
	return w
}

// End records how a write has ended, and reports whether its number is used up.
func (s *Sequence) End(w Write, err error) (settled bool) {
	if IsResult(err) || errors.Is(err, failure.Purged) { // a purged write has had a result
		return true
	}
	e, _ := errors.AsType[*failure.Error](err)
	w.unused = tag.Token.In(e)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.unsettled = append(s.unsettled, w)
	return false
}

// IsResult reports whether a write has ended with a reply, or with an error that its retries get too.
func IsResult(err error) bool {
	e, ok := errors.AsType[*failure.Error](err)
	return err == nil || (ok && wire.Recorded(e.Reason) && !tag.Token.In(e) && !e.NotNow())
}

// IsSnapshot reports whether an operation is a transaction that only reads. It gets no key, so that each run sees the present.
func IsSnapshot(op *invoke.Operation) bool {
	q, ok := op.Request.(*quernv1.TransactionServiceCommitRequest)
	return ok && !slices.ContainsFunc(q.GetOperations(), IsWrite)
}

// IsWrite reports whether an operation of a transaction may change its grain.
func IsWrite(o *quernv1.TransactionOperation) bool {
	return o.GetCounterGet() == nil && o.GetMapGet() == nil && !o.GetCall().GetReadOnly()
}

// Unsigned returns a copy of a request without its idempotency key and its callers. A failed write keeps those
// fields, and must still be recognized if it is retried.
func Unsigned(request proto.Message) proto.Message {
	if request == nil {
		return nil
	}
	m := proto.Clone(request).ProtoReflect()
	for _, name := range []protoreflect.Name{"idempotency_key", "callers"} {
		if field := m.Descriptor().Fields().ByName(name); field != nil && m.Has(field) {
			m.Clear(field)
		}
	}
	return m.Interface()
}
