package actors

import (
	"cmp"
	"context"
	"math/rand/v2"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/actors/internal/decisions"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/op"
	"github.com/quern-io/quern/keyspace"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// The home of a transaction is the shard of its key. The grains of other shards take part through holds
// (holds.go), which the home collects in a try before its deciding turn. A try lives in one
// activation. If it ends without a decision, its holds are aborted. The stored and wire formats call a try an
// Attempt.
//
// Conflicts are resolved by age, with the rule "wait-die" (Rosenkrantz, Stearns and Lewis, "System Level
// Concurrency Control for Distributed Database Systems", TODS 1978). A try waits for a held grain only
// if it is older than the holder, or has asked for no other hold. Otherwise it ends, and the next try
// keeps its age and first waits for that grain alone.

const (
	// transactionLimit is the time after which a transaction starts no further try.
	transactionLimit = 30 * time.Second
	// A try that has ended for another reason than a conflict is followed by a random pause of up to
	// firstTryPause, which doubles up to tryPatience.
	firstTryPause = 50 * time.Millisecond
	// maxSetbacks is how often a transaction finds a grain of its home taken, before it asks for a hold on
	// that grain. A hold costs two commits, but nobody can take it away.
	maxSetbacks = 8
)

// transaction is the state of a call whose steps take effect together.
type transaction struct {
	parties []party
	partyOf []uint8 // the index in parties of each step
	calls   bool    // some step calls a user-defined kind

	// The fields below are set by the first turn.
	id       string // identifies the calls
	call     *call
	home     *transactions // of the activation in which the last try began
	began    int64         // the transaction's age, by the shard's clock
	deadline int64         // see moment
	// try is the number of the running try, or 0. away is set while the call is in no list,
	// because the try waits for replies or pauses.
	try  uint64
	away bool
	// first is the party that the next try asks before the others, or nil.
	first    *party
	setbacks int
	pause    time.Duration
	// refusal is the error of the step with the index refusedStep, if a party has refused.
	refusal     error
	refusedStep uint32
	// lostReceipts is the home's count of that name when the last try began.
	lostReceipts uint64
	// purgesAwaited is set once a retry may get the stored result.
	purgesAwaited bool
}

// party is one grain of a transaction.
type party struct {
	kindIndex int
	key       string
	steps     []uint32
	// prepares is set if the grain takes part through a hold, instead of in the deciding turn.
	prepares bool
	// hold is the number of the running try's hold, or 0, and results are those of its operations.
	hold    uint64
	results []*quernv1.TransactionResult
}

// holdsAll reports whether transactions hold even the grains of their home. A test world, which has one shard and a
// simulated clock, could not otherwise reach the stages of the protocol.
func (r *Runtime) holdsAll() bool { return r.cfg.Now != nil && len(r.shards) == 1 }

// newTransaction groups steps by their grains. key is the transaction's own.
func (r *Runtime) newTransaction(key string, command proto.Message, steps []Step) *transaction {
	t := &transaction{partyOf: make([]uint8, len(steps)), calls: slices.ContainsFunc(steps, isCall)}
	t.parties = make([]party, 0, len(steps))
	shards := uint32(len(r.shards))
	home := keyspace.Shard(key, shards)
	for i := range steps {
		st := &steps[i]
		at := slices.IndexFunc(t.parties, func(p party) bool { return p.kindIndex == st.KindIndex && p.key == st.Key })
		if at < 0 {
			away := keyspace.Shard(st.Key, shards) != home || (r.holdsAll() && t.calls)
			at = len(t.parties)
			t.parties = append(t.parties, party{kindIndex: st.KindIndex, key: st.Key, prepares: away && r.mayPrepare(command, st.KindIndex)})
		}
		t.partyOf[i], t.parties[at].steps = uint8(at), append(t.parties[at].steps, uint32(i))
	}
	return t
}

// prepares reports whether the grain of a step takes part through a hold. t may be nil.
func (t *transaction) prepares(step int) bool { return t != nil && t.parties[t.partyOf[step]].prepares }

// unasked returns the parties whose holds the try should ask for next.
func (t *transaction) unasked() (parties []*party) {
	if p := t.first; p != nil && p.hold == 0 {
		return []*party{p}
	}
	for i := range t.parties {
		if p := &t.parties[i]; p.prepares && p.hold == 0 {
			parties = append(parties, p)
		}
	}
	return parties
}

func (t *transaction) holdsAny() bool {
	return slices.ContainsFunc(t.parties, func(p party) bool { return p.hold != 0 })
}

func (t *transaction) describe() *storev1.Attempt {
	return &storev1.Attempt{Home: t.call.key, Number: t.try, BeganMs: t.began}
}

// older reports whether a try may wait for another. The order is total.
func (r *Runtime) older(a, b *storev1.Attempt) bool {
	shards := uint32(len(r.shards))
	return cmp.Or(
		cmp.Compare(a.GetBeganMs(), b.GetBeganMs()),
		cmp.Compare(keyspace.Shard(a.GetHome(), shards), keyspace.Shard(b.GetHome(), shards)),
		cmp.Compare(a.GetNumber(), b.GetNumber())) < 0
}

// blocked reports whether a grain of the home is held or busy. If so, the call waits or tries again.
func (tx *transactions) blocked(c *call) bool {
	s, t := tx.shard, c.txn
	at := slices.IndexFunc(t.parties, func(p party) bool { return !p.prepares && grainOf(&c.steps[p.steps[0]]).is(held|busy) })
	if at < 0 {
		return false
	}
	p := &t.parties[at]
	g := grainOf(&c.steps[p.steps[0]])
	t.setbacks++
	switch {
	case t.setbacks > maxSetbacks && len(t.parties) > 1 && s.rt.mayPrepare(c.command, p.kindIndex):
		t.abort()
		p.prepares = true
		t.first = p
		t.setbacks = 0
		s.box.ready.push(c)
	case t.holdsAny() && g.is(held) && s.rt.older(t.describe(), s.holds.tryOf(g)):
		if !s.holds.wait(g, c, tryPatience) {
			tx.pauseTries(c, p)
		}
	default:
		t.abort()
		s.holds.await(g, c)
	}
	return true
}

// mayPrepare reports whether a grain of a kind can take part in a command through a hold.
func (r *Runtime) mayPrepare(command proto.Message, kindIndex int) bool {
	_, ok := command.(*quernv1.TransactionServiceCommitRequest)
	return ok && mayBeHeld(r.kinds[kindIndex].kind, r.kinds[kindIndex].userCode)
}

// beginTry gives a transaction that has no try a new one.
func (tx *transactions) beginTry(t *transaction) {
	if t.try != 0 {
		return
	}
	if tx.tries == nil {
		tx.tries = make(map[uint64]*transaction)
	}
	t.home = tx
	t.lostReceipts = tx.lostReceipts
	t.try = tx.shard.numbers.next()
	tx.tries[t.try] = t
}

// leave notes that the call is in no list until an event of the running try, and returns that try.
func (t *transaction) leave() (try uint64) {
	c := t.call
	t.away = true
	c.admitted = true
	c.waitUntil = 0
	c.client = nil
	return t.try
}

// prepare asks some parties for holds. The call gets its next turn when they have all replied.
func (tx *transactions) prepare(c *call, parties []*party) {
	s, t := tx.shard, c.txn
	if tx.awaitDecisions(c) {
		return
	}
	if err := tx.refuseTry(t); err != nil {
		c.complete(err)
		return
	}
	tx.beginTry(t)
	alone := len(parties) == 1 && !t.holdsAny()
	ops := make([]*handles.Operation, len(parties))
	for i, p := range parties {
		part, err := partOf(c, p)
		if err != nil {
			c.complete(failure.Wrap(err, failure.InvalidField, "cannot encode the transaction: %v", err))
			return
		}
		request := &quernv1.HoldPrepare{Attempt: t.describe(), Transaction: part, Id: t.id, Steps: p.steps, Alone: alone}
		if s.rt.kinds[p.kindIndex].userCode {
			request.Receipt = c.receipt()
		}
		o, in := holdOperation(s.rt.kinds[p.kindIndex].kind.Name(), p.key)
		o.Info = c.info
		if t.pause > 0 { // an earlier try got no reply
			o.Info = c.info.AsResent()
		}
		in.Step = &quernv1.HoldRequest_Prepare{Prepare: request}
		ops[i] = o
	}
	timeout := time.Duration(t.deadline) - time.Since(clockOrigin)
	if !alone { // the other grains must not stay held while one of them has no owner
		timeout = min(timeout, 2*tryPatience+4*t.pause)
	}
	try := t.leave()
	s.activation.inBackground(timeout, func(ctx context.Context) func() {
		s.rt.sendHolds(ctx, ops)
		return func() { tx.prepared(t, try, parties, ops) }
	})
}

// refuseTry returns an error if the transaction may not ask for holds.
func (tx *transactions) refuseTry(t *transaction) error {
	s := tx.shard
	switch {
	case s.ownership.stopping(), s.rt.life.noWaits.Load():
		return errStopping
	case int64(time.Since(clockOrigin)) >= t.deadline:
		return failure.New(failure.Overloaded, "the transaction could not get its grains in time; nothing was done").After(time.Second)
	case t.try == 0 && s.decisions.Full():
		s.counts.overloaded.Add(1)
		return failure.New(failure.Overloaded, "too many transactions of this shard are waiting for other shards to finish them").After(time.Second)
	default:
		return s.rt.cfg.UseFeature(featureTransactions)
	}
}

// partOf returns the encoded request that has only the steps of one party.
func partOf(c *call, p *party) ([]byte, error) {
	whole, _ := c.command.(*quernv1.TransactionServiceCommitRequest)
	part := &quernv1.TransactionServiceCommitRequest{Guard: whole.GetGuard(), Callers: whole.GetCallers()}
	for _, i := range p.steps {
		if n := len(whole.GetConditions()); int(i) < n {
			part.Conditions = append(part.Conditions, whole.GetConditions()[i])
		} else {
			part.Operations = append(part.Operations, whole.GetOperations()[int(i)-n])
		}
	}
	return part.MarshalVT()
}

// holdExchange is an operation with its messages, which take one allocation.
type holdExchange struct {
	op      handles.Operation
	request quernv1.HoldRequest
	reply   quernv1.HoldResponse
}

// holdOperation returns an operation for a grain, and its request, whose field Step the caller must set.
func holdOperation(kind, key string) (*handles.Operation, *quernv1.HoldRequest) {
	x := new(holdExchange)
	x.request.Kind, x.request.Key = kind, key
	x.op.Method = op.Hold
	x.op.Key = key
	x.op.Request = &x.request
	x.op.Reply = &x.reply
	return &x.op, &x.request
}

func finishOperation(h *storev1.DecidedHold, commit bool) *handles.Operation {
	o, in := holdOperation(h.GetKind(), h.GetKey())
	in.Step = &quernv1.HoldRequest_Finish{Finish: &quernv1.HoldFinish{Number: h.GetNumber(), Commit: commit}}
	return o
}

// holdReply returns the reply of an operation that holdOperation has made, or nil if it has failed.
func holdReply(o *handles.Operation) *quernv1.HoldResponse {
	if o.Err != nil {
		return nil
	}
	out, _ := o.Reply.(*quernv1.HoldResponse)
	return out
}

// sendHolds runs operations that holdOperation has made, on the shards of any nodes.
func (r *Runtime) sendHolds(ctx context.Context, ops []*handles.Operation) {
	if r.cfg.Invoker != nil {
		handles.InvokeAll(ctx, r.cfg.Invoker, ops)
		return
	}
	all := NewWaiter(len(ops))
	for i, o := range ops {
		in := &Operation{Kind: o.Kind(), Key: o.Key, Info: o.Info, Command: o.Request, Reply: o.Reply}
		r.Submit(keyspace.Shard(o.Key, uint32(len(r.shards))), in, time.Time{}, all.For(i))
	}
	all.Wait(ctx)
	for i, o := range ops {
		_, o.Err = all.Answer(i)
	}
}

// prepared handles the replies of some parties.
func (tx *transactions) prepared(t *transaction, try uint64, parties []*party, ops []*handles.Operation) {
	s := tx.shard
	if t.try != try { // the call has failed; its holds ask for their outcome
		return
	}
	c := t.call
	t.away, t.first = false, nil
	var failed error
	hindered := false
	for i, p := range parties {
		switch out, err := holdReply(ops[i]), ops[i].Err; {
		case out.GetStatus() == quernv1.HoldStatus_HOLD_STATUS_HELD:
			p.hold, p.results = out.GetNumber(), out.GetResults().GetResults()
		case out.GetStatus() == quernv1.HoldStatus_HOLD_STATUS_REFUSED:
			t.refuse(out.GetStep(), record.RefusalOf(out.GetRefusal()))
		case err == nil:
			t.first = cmp.Or(t.first, p)
		case decisions.Hinders(err):
			t.first, hindered = p, true
		case failed == nil:
			failed = blame(c.steps, int(p.steps[0]), err)
		}
	}
	switch {
	case t.refusal != nil:
		t.abort()
		s.box.ready.push(c)
	case failed != nil:
		c.complete(failed)
	case hindered:
		tx.pauseTries(c, t.first)
	default:
		if t.first != nil {
			s.counts.retried.Add(1)
			t.abort()
		}
		s.box.ready.push(c)
	}
}

// refuse notes the error of a step, unless an earlier step has failed.
func (t *transaction) refuse(step uint32, err error) {
	if t.refusal == nil || step < t.refusedStep {
		t.refusal, t.refusedStep = err, step
	}
}

// pauseTries ends the try, and gives the call another turn after a pause. The pause lets a slow
// handler get a grain that the try held while it waited for that handler.
func (tx *transactions) pauseTries(c *call, awaited *party) {
	s, t := tx.shard, c.txn
	t.abort()
	s.counts.retried.Add(1)
	t.pause = min(max(2*t.pause, firstTryPause), tryPatience)
	if int64(time.Since(clockOrigin)+t.pause) >= t.deadline {
		c.complete(failure.New(failure.Overloaded, "the transaction could not get %s/%s in time; nothing was done", s.rt.kinds[awaited.kindIndex].kind.Name(), awaited.key).After(time.Second))
		return
	}
	tx.beginTry(t)
	try := t.leave()
	s.activation.postAfter(t.pause/2+rand.N(t.pause/2), func() {
		if t.try == try {
			t.away = false
			s.box.ready.push(c)
		}
	})
}

// endTry ends the running try, and returns its holds.
func (t *transaction) endTry() (holds []*storev1.DecidedHold) {
	if t.try == 0 {
		return nil
	}
	for i := range t.parties {
		if p := &t.parties[i]; p.hold != 0 {
			holds = append(holds, &storev1.DecidedHold{Kind: t.home.shard.rt.kinds[p.kindIndex].kind.Name(), Key: p.key, Number: p.hold})
			p.hold, p.results = 0, nil
		}
	}
	delete(t.home.tries, t.try)
	t.try = 0
	t.away = false
	return holds
}

// abort ends the running try, if there is one, without a decision. It does not wait for the holds to
// end, because a hold that is not told asks.
func (t *transaction) abort() {
	holds := t.endTry()
	if len(holds) == 0 || t.home.shard.rt.life.stopping.Load() {
		return
	}
	ops := make([]*handles.Operation, len(holds))
	for i, h := range holds {
		ops[i] = finishOperation(h, false)
	}
	rt := t.home.shard.rt
	rt.inBackground(readTimeout, func(ctx context.Context) { rt.sendHolds(ctx, ops) })
}

// endTries aborts all tries, and passes the calls that are in no list to a function.
func (tx *transactions) endTries(away func(*call)) {
	for _, t := range tx.tries {
		wasAway := t.away
		t.abort()
		if wasAway {
			away(t.call)
		}
	}
}

// stop fails the calls that wait for other shards, because the node is stopping.
func (tx *transactions) stop() { tx.endTries(func(c *call) { c.complete(errStopping) }) }
