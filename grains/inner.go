package grains

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strconv"
	"sync"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/wire"
	"github.com/quern-io/quern/internal/wire/callinfo"
	"github.com/quern-io/quern/internal/wire/invoke"
	"github.com/quern-io/quern/internal/wire/writekeys"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

var (
	_ context.Context = (*SlowTurn)(nil)
	_ invoke.Batcher  = (*SlowTurn)(nil)
)

// ID is the same as [Turn.ID].
func (t *SlowTurn) ID() string { return t.Turn.ID() }

// Invoke implements [handles.Invoker], so that a slow handler can call other grains through t, as
// in Deposit.Call(t, t, "bob", 5). Invoke is safe for concurrent use.
//
// A write that has no idempotency key gets a key derived from [SlowTurn.ID]. So if the handler
// runs again and makes the same writes to each grain in the same order, the handler gets the
// original results. If a write fails without a definite result, the next identical write
// is treated as a retry of the failed write. Fencing tokens may differ between runs and retries. A transaction that only reads is not a write.
//
// A later run gets the earlier reply to a read that its own write has changed, and otherwise reads afresh. If that makes it omit or change an earlier run's write, it is discarded: its context ends,
// and the handler runs again with the replies and times that the earlier run got. If the write is still changed, it fails with
// ID_REUSED, and if it is still omitted, the run fails. For a write that runs may omit, or that each must make again, use [SlowTurn.Afresh].
//
// The other grain sees this grain as its [Caller], with the user and the metadata of this turn.
// [WithUser] and [WithMeta] on ctx override them.
//
// A write fails with DEADLOCK if it would have to wait for a handler that is itself waiting for
// this handler.
func (t *SlowTurn) Invoke(ctx context.Context, op *handles.Operation) error {
	return t.invoke(ctx, t.turn.Invoker(), t, op, nil)
}

// InvokeAll runs the operations of a [handles.Batch]. The writes get their idempotency keys in the order of ops.
func (t *SlowTurn) InvokeAll(ctx context.Context, ops []*handles.Operation) {
	t.invokeAll(ctx, t.turn.Invoker(), t, ops)
}

// asCaller implements signer.
func (t *SlowTurn) asCaller() *quernv1.GrainCaller {
	return &quernv1.GrainCaller{Kind: t.of, Key: t.key, Id: t.ID()}
}

// signer is a slow handler or a task, on whose behalf innerCalls makes calls.
type signer interface {
	// asCaller returns the entry that the signer adds to the callers of its writes.
	asCaller() *quernv1.GrainCaller
	ID() string
}

// innerCalls makes the calls of one run of a slow handler, or of one attempt of a task. It is safe
// for concurrent use.
type innerCalls struct {
	callers []*quernv1.GrainCaller // the handlers that are waiting for this run
	run     *kind.SlowRun
	program []*Kind
	// inherited holds the run's user and metadata, and may be nil. own adds the run's grain as the caller.
	inherited *callinfo.Info
	own       callinfo.Info

	writes  writekeys.Sequence // has a group for each grain
	intents intents

	naming sync.Mutex // guards the fields below
	fresh  int64      // number of writes through Afresh
	homes  map[string]*snapshots
	// refusal describes the latest refusal that later runs get as a replay, or is empty.
	refusal string
	// last is the latest write if it was refused, and lastWhy is its error.
	last    *namedWrite
	lastWhy *failure.Error
	repeats []string // see TaskTurn.Repeat
}

// invokeAll implements SlowTurn.InvokeAll and TaskTurn.InvokeAll. If the goroutines named the writes,
// two writes to one grain could swap their keys in a later run, and one of them be applied twice.
func (t *innerCalls) invokeAll(ctx context.Context, to handles.Invoker, from signer, ops []*handles.Operation) {
	names := make([]*namedWrite, len(ops))
	for i, op := range ops {
		if op.Method.Write && op.IdempotencyKey == "" && t.needsKey(op) {
			names[i] = new(t.nameWrite(from.asCaller().GetId(), op))
		}
	}
	var all sync.WaitGroup
	for i, op := range ops {
		all.Go(func() { op.Err = t.invoke(ctx, to, from, op, names[i]) })
	}
	all.Wait()
}

// invoke implements SlowTurn.Invoke and TaskTurn.Invoke. w is nil unless op has already been named.
func (t *innerCalls) invoke(ctx context.Context, to handles.Invoker, from signer, op *handles.Operation, w *namedWrite) error {
	defer func(given *callinfo.Info) { op.Info = given }(op.Info) // the handler may reuse op
	op.Info = t.infoFor(ctx, op)
	if to != nil && !op.Method.Write {
		send := func() error {
			err := t.send(ctx, to, op)
			t.run.NoteError(err)
			return err
		}
		if w != nil { // through Afresh
			t.noteQuestion(op)
			return send()
		}
		return t.read(ctx, to, op, send)
	}
	by := from.asCaller()
	switch {
	case to == nil:
		return failure.New(failure.Internal, "%s/%s has no node through which to call other grains", by.GetKind(), by.GetKey())
	case w == nil && !t.needsKey(op):
		send := func() error {
			err := t.invokeSigned(ctx, to, by, op, &namedWrite{idempotencyKey: op.IdempotencyKey})
			t.run.NoteError(err)
			return err
		}
		if !writekeys.IsSnapshot(op) { // even a discarded pass must be able to release its lock
			return send()
		}
		err := t.read(ctx, to, op, send)
		if writekeys.IsResult(err) {
			t.noteSnapshot(op)
		}
		return err
	case op.IdempotencyKey != "":
		return t.write(ctx, to, by, op, &namedWrite{idempotencyKey: op.IdempotencyKey, optional: w != nil && w.optional})
	case w == nil:
		w = new(t.nameWrite(by.GetId(), op))
	case w.fresh:
		return t.write(ctx, to, by, op, w)
	}
	err := t.writeNamed(ctx, to, by, op, w)
	if !t.writes.End(w.Write, err) {
		return err
	}
	taken := t.takeSnapshots(op)
	e, _ := errors.AsType[*failure.Error](err)
	switch {
	case err == nil, errors.Is(err, failure.Purged):
		return err
	case e.Reason != failure.IDReused:
		t.noteRefusal(w, e)
		return err
	case taken == nil:
		return failure.New(failure.IDReused, "an earlier run of this handler sent a different request to %s; "+
			"every run must make the same writes to a grain in the same order, so the requests must not depend on time.Now(), random numbers, queries, other systems or the grain's own state", w.Group)
	}
	if err := t.renumber(ctx, to, from, w, taken); err != nil {
		return err
	}
	return t.invoke(ctx, to, from, op, nil)
}

// send makes a call, and lets the runtime see how long the run waits for it.
func (t *innerCalls) send(ctx context.Context, to handles.Invoker, op *handles.Operation) error {
	round := t.run.BeginCall()
	err := to.Invoke(ctx, op)
	t.run.EndCall(round, err)
	return err
}

// maxReplacements is how many different requests may follow a refused one at the same position among a run's writes.
const maxReplacements = 16

// writeNamed performs a write under the key that nameWrite chose. A run may omit a write that was refused, so the key may
// hold the refusal of another request. writeNamed then gives w the next key of a series, which is a stored format.
func (t *innerCalls) writeNamed(ctx context.Context, to handles.Invoker, by *quernv1.GrainCaller, op *handles.Operation, w *namedWrite) error {
	first := w.idempotencyKey
	for n := 1; ; n++ {
		err := t.write(ctx, to, by, op, w)
		if !errors.Is(err, failure.IDReused) || w.many || n > maxReplacements || t.intents.log == nil {
			return err
		}
		next := *w
		next.idempotencyKey = first + "~r" + strconv.Itoa(n)
		t.naming.Lock()
		t.renameRepeated(&next)
		t.naming.Unlock()
		isTransaction := op.Method.Kind == handles.KindTransaction
		may, discarded := t.intents.mayReplace(t.writesOf(op, w.idempotencyKey), t.writesOf(op, next.idempotencyKey), isTransaction)
		if !may {
			return cmp.Or(discarded, err)
		}
		*w = next
	}
}

// write performs a write and records the write for the runtime.
func (t *innerCalls) write(ctx context.Context, to handles.Invoker, by *quernv1.GrainCaller, op *handles.Operation, w *namedWrite) error {
	if err := t.intents.noteCall(); err != nil {
		return err
	}
	var logged []kind.Write
	if t.intents.log != nil {
		logged = t.writesOf(op, w.idempotencyKey)
	}
	if w.optional {
		t.intents.excuse(logged)
		logged = nil
	}
	var request requestHash
	if logged != nil {
		request = hashOfWrite(op)
		if err := t.intents.intend(ctx, logged, request); err != nil {
			t.run.NoteError(err)
			return err
		}
	}
	open := kind.Write{Kind: op.Kind(), Key: op.Key, IdempotencyKey: w.idempotencyKey}
	if !t.run.BeginWrite(open) {
		return failure.New(failure.Canceled, "the call to %s/%s has already failed, so its handler can no longer write", by.GetKind(), by.GetKey())
	}
	err := t.invokeSigned(ctx, to, by, op, w)
	t.run.EndWrite(open, err)
	if t.run.Progress != nil && err == nil && op.Method.Kind != handles.KindLock { // a lease renews itself even if the run hangs
		t.run.Progress.NoteProgress()
	}
	if logged != nil {
		if discarded := t.intents.settle(ctx, logged, request, resultsOf(op, len(logged), err)); discarded != nil {
			return discarded
		}
	}
	if !w.fresh && op.Method.Kind != handles.KindLock {
		t.naming.Lock()
		defer t.naming.Unlock()
		t.last = nil // until noteRefusal
	}
	return err
}

// invokeSigned performs a write on behalf of this handler, and leaves op's request unchanged.
func (t *innerCalls) invokeSigned(ctx context.Context, to handles.Invoker, by *quernv1.GrainCaller, op *handles.Operation, w *namedWrite) error {
	signed := *op
	if !w.fresh {
		signed.KeptFor = t.run.Message
	}
	if w.repeatable {
		signed.Info = new(op.Info.Copy())
		signed.Info.Afresh = true
	}
	idempotencyKey := w.idempotencyKey
	if w.keyless {
		idempotencyKey = ""
	}
	undo := t.sign(by, &signed, idempotencyKey)
	limit := kind.Limit{Kind: op.Kind(), Key: op.Key, Method: op.Method.Procedure}
	err := t.send(ctx, to, &signed)
	t.run.NoteAnswer(limit, err)
	op.Method, op.Origin = signed.Method, signed.Origin
	if err == nil { // after an error the request may still be in use
		undo()
	}
	return err
}

// sign adds the chain of callers and the idempotency key to a write. The returned function "undo"
// restores the request.
func (t *innerCalls) sign(by *quernv1.GrainCaller, op *handles.Operation, idempotencyKey string) (undo func()) {
	path := append(slices.Clip(t.callers), by)
	if q, ok := op.Request.(*quernv1.LockServiceAcquireRequest); ok {
		for _, one := range path {
			q.Callers = append(q.Callers, one.GetId())
		}
		if q.GetRun() != 0 { // the owner is the handler's default
			q.Run = t.run.Number
		}
		return func() { q.Callers = nil }
	}
	named := op.IdempotencyKey == idempotencyKey
	op.IdempotencyKey = idempotencyKey
	if q := plainCommand(op.Request); q != nil {
		was := q.GetIdempotencyKey()
		q.Callers, q.IdempotencyKey = path, op.IdempotencyKey
		return func() { q.Callers, q.IdempotencyKey = nil, was }
	}
	if q, ok := op.Request.(*quernv1.TransactionServiceCommitRequest); ok && slices.ContainsFunc(q.GetOperations(), isCall) {
		was := q.GetIdempotencyKey()
		q.Callers, q.IdempotencyKey = path, op.IdempotencyKey
		return func() { q.Callers, q.IdempotencyKey = nil, was }
	}
	if named {
		return func() {}
	}
	wire.SetIdempotencyKey(op.Request, op.IdempotencyKey)
	return func() { wire.SetIdempotencyKey(op.Request, "") }
}

func isCall(o *quernv1.TransactionOperation) bool { return o.GetCall() != nil }

// plainCommand returns the GrainCommand of a request, or nil if the request is for a built-in
// kind.
func plainCommand(m proto.Message) *command {
	if c, ok := m.(*callRequest); ok {
		return &c.GrainCommand
	}
	q, _ := m.(*command)
	return q
}

// namedWrite is a write together with the idempotency key that nameWrite chose for it.
type namedWrite struct {
	writekeys.Write

	idempotencyKey string
	fresh          bool // no later run repeats the key
	optional       bool // made through Afresh, so a later run may omit it
	repeatable     bool // it is also for a repeatable method, which need not store its result
	keyless        bool // it is sent without its key; see TaskTurn.needsNoKey
	many           bool // a bulk write, of which some keys may have succeeded
}

// nameWrite chooses the idempotency key of a write. The first write to a grain uses the handler's
// ID, and later writes to that grain append their number.
func (t *innerCalls) nameWrite(id string, op *handles.Operation) namedWrite {
	w := namedWrite{Write: t.writes.Next(op.Kind()+"/"+op.Key, op), idempotencyKey: id, many: op.Method.Many}
	if w.many {
		w.idempotencyKey += "*" // keeps a bulk write distinct from single writes to the same keys
	}
	if w.Number > 1 {
		w.idempotencyKey += "-" + strconv.FormatInt(w.Number, 10)
	}
	t.naming.Lock()
	defer t.naming.Unlock()
	t.renameRepeated(&w)
	return w
}
