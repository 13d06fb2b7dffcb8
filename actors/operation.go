package actors

import (
	"context"
	"errors"
	"log/slog"
	"runtime/debug"
	"time"
	"unicode/utf8"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/actors/internal/idempotency"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/wire/callinfo"
	"github.com/quern-io/quern/internal/wire/invoke"
	"github.com/quern-io/quern/internal/wire/op"
	"github.com/quern-io/quern/keyspace"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// MaxIdempotencyKeyBytes is the maximum length of an idempotency key.
const MaxIdempotencyKeyBytes = record.MaxIdempotencyKeyBytes

// Operation is one call on one grain.
type Operation struct {
	Kind, Key string
	// Method is the full name of the method. The name appears in error messages, and is part of the
	// hash that distinguishes requests.
	Method string
	// IdempotencyKey makes retries return the first result. An operation that has neither an
	// idempotency key nor a session is applied again when it is retried.
	IdempotencyKey string
	// KeptFor names a message. The result is kept for as long as that message waits; see
	// dedup_scan.go.
	KeptFor string
	// Info holds the caller and the metadata. It may be nil.
	Info *callinfo.Info
	// Session numbers the operation within a session at the shard. A retry with the same number
	// gets the first result. Session cannot be combined with IdempotencyKey.
	Session invoke.Session
	// Memo caches the shard's lookup of the session. Memo may be nil.
	Memo *invoke.Memo
	// Guard is the lock under which the operation runs, or nil. A write fails with
	// FENCED_TOKEN if the grain has already been read or written under a higher token of that lock.
	Guard *handles.Guard
	// ReadOnly forbids the command to change any state. A read method is a read even without it.
	ReadOnly bool
	// Short marks an operation that must finish quickly, because the operation occupies capacity
	// that other operations need. Such an operation fails with SLOW if its method has a slow
	// handler.
	Short          bool
	Command, Reply proto.Message
}

// GuardOf returns the guard of an operation's request, or nil if the request has no guard.
func GuardOf(op *handles.Operation) *handles.Guard {
	var m *quernv1.Guard
	switch q := op.Request.(type) {
	case *quernv1.CounterServiceAddRequest: // fast paths for the most frequent requests
		m = q.GetGuard()
	case *quernv1.CounterServiceGetRequest:
		m = q.GetGuard()
	case *quernv1.MapServiceGetRequest:
		m = q.GetGuard()
	case *quernv1.GrainCommand:
		m = q.GetGuard()
	case interface{ GetGuard() *quernv1.Guard }:
		m = q.GetGuard()
	}
	if m == nil {
		return nil
	}
	return &handles.Guard{Lock: m.GetLock(), Token: m.GetToken()}
}

// Session identifies an operation within a client's session at a shard.
type Session = invoke.Session

// Completer receives the result of a submitted operation.
type Completer = op.Completer

// Invoke runs an operation on a shard. It waits until the result is durable, and returns the epoch
// under which the operation ran. It does not retain op. Any error is a *failure.Error; after an
// error, the shard may still be using Command and Reply.
func (r *Runtime) Invoke(ctx context.Context, shard uint32, op *Operation) (epoch uint64, err error) {
	s := r.shards[shard]
	c, err := r.newCall(op)
	if err != nil {
		return s.ownership.epoch(), err
	}
	if err := ctx.Err(); err != nil {
		c.recycle()
		return s.ownership.epoch(), RefusedEarly(err)
	}
	if deadline, ok := ctx.Deadline(); ok {
		c.deadline = moment(deadline)
	}
	if !c.plain && r.kinds[c.kindIndex].parks && ctx.Done() != nil {
		c.ticket = &Ticket{shard: s}
	}
	if !s.box.submit(c) {
		c.recycle()
		s.counts.overloaded.Add(1)
		return s.ownership.epoch(), errShardFull
	}
	if epoch, err = c.wait(ctx); epoch == 0 {
		epoch = s.ownership.epoch()
	}
	return epoch, err
}

// Submit starts an operation. The completer done receives the result, possibly before Submit
// returns. An operation that has not had its turn by the deadline is not applied; a zero deadline
// means no deadline.
//
// Command and Reply belong to the operation until the operation completes, but the struct op itself
// may be reused immediately. The returned ticket cancels an operation that is waiting, and is nil
// for kinds that never wait.
func (r *Runtime) Submit(shard uint32, op *Operation, deadline time.Time, done op.Completer) *Ticket {
	c, err := r.newCall(op)
	if err != nil {
		done.Completed(0, err)
		return nil
	}
	c.deadline = moment(deadline)
	var ticket *Ticket
	if r.kinds[c.kindIndex].parks {
		ticket = &Ticket{shard: r.shards[shard]}
		c.ticket = ticket
	}
	r.shards[shard].submit(c, done)
	return ticket
}

// submit queues a call at the shard. The completer done receives the result.
func (s *shard) submit(c *call, done op.Completer) {
	c.done = done
	if !s.box.submit(c) {
		c.recycle()
		s.counts.overloaded.Add(1)
		done.Completed(0, errShardFull)
	}
}

// queueOperation is like shard.queue for a plain operation that the shard itself sends to a grain of a
// user-defined kind. It uses only the key, the method, the command and the reply of op.
func (s *shard) queueOperation(kindIndex int, op *Operation, done op.Completer) {
	c := s.rt.pools.calls.get()
	c.plain = !op.Info.IsResent()
	c.info = op.Info
	c.accepted = true
	c.userCode = true
	c.kindIndex = kindIndex
	c.key = op.Key
	c.method = op.Method
	c.command = op.Command
	c.reply = op.Reply
	c.done = done
	s.box.ready.push(c)
}

// newCall validates an operation and converts it to a call.
func (r *Runtime) newCall(op *Operation) (*call, error) {
	if err := keyspace.Check(op.Key); err != nil {
		return nil, err
	}
	if err := r.check(op); err != nil {
		return nil, err
	}
	index := r.catalog.Index(op.Kind)
	if index < 0 {
		return r.fillUnserved(op)
	}
	if op.Session.ID == "" && op.IdempotencyKey == "" && op.Guard == nil && !op.Short && r.kinds[index].plain && op.hasPlainCaller() {
		c := r.pools.calls.get()
		c.plain, c.userCode = true, r.kinds[index].userCode
		c.kindIndex, c.readOnly = index, op.ReadOnly
		c.key, c.method = op.Key, op.Method
		c.command = op.Command
		c.reply = op.Reply
		c.info = op.Info
		c.draw(&r.activity.Recorder)
		return c, nil
	}
	return r.fillRare(op, index)
}

// hasPlainCaller reports whether the operation's caller needs no check. A grain's write may come from a task, which is fenced.
func (op *Operation) hasPlainCaller() bool {
	return op.Info == nil || (!op.Info.Resent && (op.ReadOnly || !op.Info.FromGrain()))
}

// fillRare continues newCall for a call that is not plain.
func (r *Runtime) fillRare(op *Operation, index int) (*call, error) {
	if in, ok := op.Command.(*quernv1.HoldRequest); ok {
		return r.fillHold(op, in, index)
	}
	var seen inspection
	keyed := op.IdempotencyKey != "" && (op.Info.NeedsResult() || !r.kinds[index].isRepeatable(op.Command))
	if keyed || r.kinds[index].composer != nil {
		var err error
		if seen, err = r.inspect(op, index); err != nil {
			return nil, err
		}
	}
	c := r.pools.calls.get()
	c.userCode, c.kindIndex = r.kinds[index].userCode, index
	c.hash, c.request = seen.hash, seen.request
	c.decoding = seen.decoding
	c.steps = seen.steps
	c.readOnly = op.ReadOnly
	if op.Session.ID != "" {
		c.session, c.memo = op.Session, op.Memo
	}
	c.key, c.method = op.Key, op.Method
	c.command = op.Command
	c.reply = op.Reply
	c.info = op.Info
	if c.steps != nil && !r.kinds.gathers(index) {
		c.txn = r.newTransaction(c)
		c.userCode = c.txn.calls
		if keyed {
			c.txn.prefetch()
		}
	}
	if keyed && c.userCode {
		c.info = c.info.Observable()
	}
	if keyed {
		c.idempotencyKey = op.IdempotencyKey
	} else if op.IdempotencyKey != "" { // every retry still has the same ID
		c.identity = kind.Identity{Of: op.IdempotencyKey, Grain: true}
	}
	c.resentKeyed = op.Info.IsResent() && op.IdempotencyKey != "" && !op.ReadOnly && !r.kinds[index].reads(op.Command)
	c.keptFor = op.KeptFor
	c.short = op.Short
	if op.Guard != nil && (op.ReadOnly || r.kinds[index].reads(op.Command)) {
		c.readGuard = op.Guard
	} else {
		c.guard = op.Guard
	}
	c.draw(&r.activity.Recorder)
	return c, nil
}

// newRequest returns the call for an operation that is the request of another shard. The work w serves it.
// The arguments method and command replace those of the operation.
func (r *Runtime) newRequest(op *Operation, index int, w work, method string, command proto.Message) *call {
	c := r.pools.calls.get()
	c.assign(w)
	c.kindIndex = index
	c.key = op.Key
	c.method = method
	c.command = command
	c.reply = op.Reply
	c.info = op.Info
	return c
}

// inspection has the values for the fields of a call that have the same names.
type inspection struct {
	hash     kind.Hash
	request  kind.Request
	steps    []Step
	decoding *lateDecoding // if it is not nil, the hash is left to the shard
}

// inspect hashes the request of an operation that has an idempotency key, and splits a Composer's
// command into steps. Hashing and splitting both run the kind's code on the caller's goroutine, so
// inspect recovers from a panic and fails only this operation.
func (r *Runtime) inspect(op *Operation, index int) (seen inspection, err error) {
	defer r.recoverRequest(op, &err)
	if composer := r.kinds[index].composer; composer != nil {
		seen.steps, err = r.compose(composer, op.Key, op.Command, op.Reply)
	} else if k := r.kinds[index].restricter; k != nil && !op.Info.FromGrain() {
		// A stored result is returned without a turn, in which the kind would refuse the caller.
		err = k.RefuseClient(op.Command)
	}
	if err != nil {
		return seen, err
	}
	if r.decodesLate(op, seen.steps) {
		seen.decoding = new(lateDecoding)
		return seen, nil
	}
	seen.hash, seen.request, err = r.decodeRequests(op, index, seen.steps)
	return seen, err
}

// decodeRequests is the part of inspect that runs the program's unmarshalers. It checks that the caller may run the
// steps, and returns the hash if the operation has an idempotency key.
func (r *Runtime) decodeRequests(op *Operation, index int, steps []Step) (kind.Hash, kind.Request, error) {
	err := r.kinds.refuseSteps(op.Info, steps)
	if err != nil || op.IdempotencyKey == "" {
		return kind.Hash{}, nil, err
	}
	return r.hash(op, index, steps)
}

// recoverRequest turns a panic in the inspection of a request into an error. It must be deferred.
func (r *Runtime) recoverRequest(op *Operation, err *error) {
	if reason := recover(); reason != nil {
		r.shards[keyspace.Shard(op.Key, uint32(len(r.shards)))].counts.panics.Add(1)
		r.log.Error("request panicked", slog.String("kind", op.Kind), slog.String("method", methodName(op.Method, op.Command)),
			slog.Any("panic", reason), slog.String("stack", string(debug.Stack())))
		*err = failure.New(failure.HandlerFailed, "panic while inspecting the request of %s; nothing was done", methodName(op.Method, op.Command))
	}
}

// check rejects an invalid operation before it reaches a shard.
func (r *Runtime) check(op *Operation) error {
	switch {
	case r.life.stopping.Load():
		return errStopping
	case op.Command == nil || op.Reply == nil:
		return failure.New(failure.InvalidField, "the operation has no command or no reply")
	case op.Guard != nil:
		if err := checkGuard(op.Guard); err != nil {
			return err
		}
	}
	switch { // check the session and the idempotency key, the two ways to recognize a retry
	case op.Session.ID != "":
		return checkSession(&op.Session, op.IdempotencyKey)
	case op.IdempotencyKey != "":
		return record.CheckIdempotencyKey(op.IdempotencyKey)
	}
	return nil
}

func checkGuard(g *handles.Guard) error {
	switch {
	case g.Lock == "" || len(g.Lock) > keyspace.MaxKeyBytes || !utf8.ValidString(g.Lock):
		return failure.New(failure.InvalidField, "invalid lock key in guard: %d bytes, must be 1 to %d bytes of valid UTF-8", len(g.Lock), keyspace.MaxKeyBytes)
	case g.Token == 0:
		return failure.New(failure.InvalidField, "invalid fencing token 0 in guard")
	default:
		return nil
	}
}

func checkSession(s *invoke.Session, once string) error {
	switch {
	case once != "":
		return failure.New(failure.InvalidField, "the operation has both a session and an idempotency key; set only one")
	case len(s.ID) != idempotency.SessionIDBytes:
		return failure.New(failure.InvalidField, "invalid session ID: %d bytes, want the %d bytes that the shard returned", len(s.ID), idempotency.SessionIDBytes)
	case s.Number == 0:
		return failure.New(failure.InvalidField, "invalid operation number in the session: 0; numbers start at 1")
	default:
		return nil
	}
}

// RefusedEarly returns the error for an operation whose context ended before the operation
// started.
func RefusedEarly(err error) error {
	if errors.Is(err, context.DeadlineExceeded) {
		return failure.Wrap(err, failure.DeadlineExceeded, "deadline exceeded before the operation started")
	}
	return failure.Wrap(err, failure.Canceled, "canceled before the operation started")
}

// Waiter lets one goroutine wait for several submitted operations.
type Waiter = op.Waiter

// NewWaiter returns a [Waiter] for n operations.
func NewWaiter(n int) *Waiter { return op.NewWaiter(n) }
