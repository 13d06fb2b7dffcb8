package actors

import (
	"context"
	"math/rand/v2"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/actors/internal/txn"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire/op"
	"github.com/quern-io/quern/keyspace"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// The home of a transaction is the shard of its key. The grains of other shards take part through holds
// (holds.go), which the home collects in a try before its deciding turn. A try lives in one
// activation. If it ends without a decision, its holds are aborted. The stored and wire formats call a try an
// Attempt.
//
// A try first asks for all holds at once, and waits for none of them. If a grain is taken, the try ends, and the
// later tries queue for that grain: they get such grains one at a time, in the order of their keys, and then ask
// for the others at once. A try thus waits only for a grain that follows all its holds, so tries cannot deadlock.
// Each grain costs a transaction at most one try, however many others want it. Package txn says who is next.

const (
	// transactionLimit is the time after which a transaction starts no further try.
	transactionLimit = 30 * time.Second
	// A try that has ended for another reason than a conflict is followed by a random pause of up to
	// firstTryPause, which doubles up to lastTryPause.
	firstTryPause = 50 * time.Millisecond
	lastTryPause  = time.Second
	// maxSetbacks is how often a transaction finds a grain of its home taken, before it queues for holds on
	// all its grains. A hold costs two commits, but nobody can take it away. A slow handler counts as
	// majorSetback, and so does a try that is lost to another home. A slow handler that has begun while the
	// transaction was away is enough by itself. See transactions.blocked.
	maxSetbacks  = 8
	majorSetback = 5
)

// transaction is the state of a call whose steps take effect together.
type transaction struct {
	parties []party
	partyOf []uint8 // the index in parties of each step
	calls   bool    // some step calls a user-defined kind
	// homeShard never changes, and neither do the shards of the parties.
	homeShard *shard

	// The fields below are set by the first turn.
	id       string // identifies the calls
	call     *call
	home     *transactions // of the activation in which the last try began
	began    int64         // the transaction's age, by the shard's clock
	deadline int64         // see moment
	// try is the number of the running try, or 0. away is set while the call is in no list,
	// because the try waits for replies or pauses.
	try      uint64
	away     bool
	setbacks int
	pause    time.Duration
	// refusal is the error of the step with the index refusedStep, if a party has refused.
	refusal     error
	refusedStep uint32
	// lostReceipts is the home's count of that name when the last try began.
	lostReceipts uint64
	// purgesAwaited is set once a retry may get the stored result.
	purgesAwaited bool

	// lenders are the shards that the running turn has borrowed; see transactions_joint.go.
	lenders     []*shard
	lenderSlots [2]*shard
	detours     int
}

// party is one grain of a transaction.
type party struct {
	kindIndex int
	id        txn.ID
	shard     *shard
	steps     []uint32
	// borrowed is set if the deciding turn borrows the grain's shard. Invariant: no party prepares then.
	borrowed bool
	sends    bool // the steps on a borrowed grain need its inbox
	// prepares is set if the grain takes part through a hold, instead of in the deciding turn.
	prepares bool
	// queues is set if the grain has been found taken. Invariant: a try that sets it has no holds, or ends.
	queues bool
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
	t.homeShard = r.shards[keyspace.Shard(key, shards)]
	for i := range steps {
		st := &steps[i]
		at := slices.IndexFunc(t.parties, func(p party) bool { return p.kindIndex == st.KindIndex && p.id.Key == st.Key })
		if at < 0 {
			o := r.shards[keyspace.Shard(st.Key, shards)]
			away := o != t.homeShard || (r.holdsAll() && t.calls)
			at = len(t.parties)
			id := txn.ID{Kind: r.kinds[st.KindIndex].kind.Name(), Key: st.Key}
			t.parties = append(t.parties, party{kindIndex: st.KindIndex, id: id, shard: o, prepares: away && r.mayPrepare(command, st.KindIndex)})
		}
		t.partyOf[i], t.parties[at].steps = uint8(at), append(t.parties[at].steps, uint32(i))
	}
	if t.mayBorrow(r) {
		for i := range t.parties {
			p := &t.parties[i]
			p.borrowed = p.prepares
			p.prepares = false
		}
	}
	return t
}

// elsewhere reports whether the grain of a step is held or borrowed, so that the home need not load it. t may be nil.
func (t *transaction) elsewhere(step int) bool {
	return t != nil && t.parties[t.partyOf[step]].elsewhere()
}

func (p *party) elsewhere() bool { return p.prepares || p.borrowed }

// unasked returns the parties whose holds the try should ask for next.
func (t *transaction) unasked() (parties []*party) {
	if p := t.nextInOrder(); p != nil {
		return []*party{p}
	}
	for i := range t.parties {
		if p := &t.parties[i]; p.prepares && p.hold == 0 {
			parties = append(parties, p)
		}
	}
	return parties
}

// nextInOrder returns the first party that queues and has no hold, or nil.
func (t *transaction) nextInOrder() (next *party) {
	for i := range t.parties {
		if p := &t.parties[i]; p.queues && p.hold == 0 && (next == nil || p.id.Before(next.id)) {
			next = p
		}
	}
	return next
}

// mayAwait reports whether a party follows all holds of the try.
func (t *transaction) mayAwait(next *party) bool {
	return !slices.ContainsFunc(t.parties, func(p party) bool { return p.hold != 0 && !p.id.Before(next.id) })
}

func (t *transaction) holdsAny() bool {
	return slices.ContainsFunc(t.parties, func(p party) bool { return p.hold != 0 })
}

func (t *transaction) describe() *storev1.Attempt {
	return &storev1.Attempt{Home: t.call.key, Number: t.try, BeganMs: txn.Began(t.began, t.holdsAny())}
}

// blocked reports whether a grain of the home is held or busy. If so, the call waits or tries again.
func (tx *transactions) blocked(c *call) bool {
	s, t := tx.shard, c.txn
	at := slices.IndexFunc(t.parties, func(p party) bool { return !p.elsewhere() && grainOf(&c.steps[p.steps[0]]).is(held|busy) })
	if at < 0 {
		return false
	}
	p := &t.parties[at]
	g := grainOf(&c.steps[p.steps[0]])
	// The home's own holds count little, or a few of them would make all transactions on a hot grain hold it.
	foreign := g.is(held) && keyspace.Shard(s.holds.tryOf(g).GetHome(), uint32(len(s.rt.shards))) != s.id
	switch slow := s.waits.runsSlowHandler(g); {
	case t.nextInOrder() != nil && (t.holdsAny() || !foreign): // the grain may be free when that party replies
		return false
	case t.holdsAny() && g.is(held) && t.mayAwait(p):
		if !s.holds.contend(g, c, t.describe(), min(t.deadline, int64(time.Since(clockOrigin)+txn.MinPatience)), false) {
			tx.pauseTries(c, p)
		}
		return true
	case slow && (t.holdsAny() || t.detours > 0), foreign && slices.ContainsFunc(t.parties, func(p party) bool { return p.queues }):
		t.setbacks = maxSetbacks + 1
	case slow, foreign && t.holdsAny():
		t.setbacks += majorSetback
	default:
		t.setbacks++
	}
	t.abort()
	if t.setbacks > maxSetbacks && len(t.parties) > 1 && s.rt.mayPrepare(c.command, p.kindIndex) {
		t.useHolds()
		for i := range t.parties {
			p := &t.parties[i]
			p.prepares = s.rt.mayPrepare(c.command, p.kindIndex)
			p.queues = p.prepares
		}
		s.box.ready.push(c)
	} else if !s.holds.contend(g, c, t.describe(), t.deadline, true) {
		s.holds.giveUp(g, c)
	}
	return true
}

// awaitsAdmission reports whether a transaction has to wait before it asks for its first holds. The transaction
// of a handler does not, because the handler's own grain is waiting too, or may even be the party.
func (tx *transactions) awaitsAdmission(c *call, parties []*party) bool {
	s, t := tx.shard, c.txn
	at := slices.IndexFunc(parties, func(p *party) bool { return !s.holds.admits(p.id.AtHome()) })
	if at < 0 || t.holdsAny() || len(c.callers()) > 0 {
		return false
	}
	t.abort()
	parties[at].queues = true
	c.client = nil
	c.waitUntil = t.deadline
	s.holds.join(parties[at].id.AtHome(), c, t.describe())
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
	if tx.awaitsAdmission(c, parties) {
		return
	}
	tx.beginTry(t)
	whole, _ := c.command.(*quernv1.TransactionServiceCommitRequest)
	alone := len(parties) == 1 && !t.holdsAny()
	ops := make([]*handles.Operation, len(parties))
	for i, p := range parties {
		part, err := txn.EncodeSteps(whole, p.steps)
		if err != nil {
			c.complete(failure.Wrap(err, failure.InvalidField, "cannot encode the transaction: %v", err))
			return
		}
		request := &quernv1.HoldPrepare{Attempt: t.describe(), Transaction: part, Id: t.id, Steps: p.steps, Alone: alone || p.queues}
		if s.rt.kinds[p.kindIndex].userCode {
			request.Receipt = c.receipt()
		}
		o, in := txn.NewRequest(p.id.Kind, p.id.Key)
		o.Info = c.info
		if t.pause > 0 { // an earlier try got no reply
			o.Info = c.info.AsResent()
		}
		in.Step = &quernv1.HoldRequest_Prepare{Prepare: request}
		ops[i] = o
	}
	timeout := time.Duration(t.deadline) - time.Since(clockOrigin)
	if !alone { // the other grains must not stay held while one of them is stuck or has no owner
		timeout = min(timeout, max(txn.Patience(s.now()-t.began), txn.MinPatience+4*t.pause)+txn.MinPatience)
	}
	for _, p := range parties {
		s.holds.asked(p.id.AtHome())
	}
	try, home := t.leave(), shardHost{s.activation}
	home.inBackground(timeout, func(ctx context.Context) func() {
		s.rt.sendHolds(ctx, ops)
		if home.Ended() { // each of these holds would keep its line waiting until it asks
			s.rt.sendHolds(ctx, txn.Finish(false, txn.Granted(ops)...))
		}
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

// sendHolds runs operations of package txn, on the shards of any nodes.
func (r *Runtime) sendHolds(ctx context.Context, ops []*handles.Operation) {
	if r.cfg.Invoker != nil {
		handles.InvokeAll(ctx, r.cfg.Invoker, ops)
		return
	}
	all := op.NewWaiter(len(ops))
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
	for _, p := range parties {
		s.holds.answered(p.id.AtHome())
	}
	if t.try != try { // the call has failed; its holds ask for their outcome
		return
	}
	c := t.call
	t.away = false
	var (
		failed   error
		hindered *party
		taken    bool
	)
	for i, p := range parties {
		switch out, err := txn.Reply(ops[i]), ops[i].Err; {
		case out.GetStatus() == quernv1.HoldStatus_HOLD_STATUS_HELD:
			p.hold, p.results = out.GetNumber(), out.GetResults().GetResults()
		case out.GetStatus() == quernv1.HoldStatus_HOLD_STATUS_REFUSED:
			t.refuse(out.GetStep(), record.RefusalOf(out.GetRefusal()))
		case err == nil:
			p.queues, taken = true, true
		case txn.Hinders(err):
			hindered = p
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
	case hindered != nil:
		tx.pauseTries(c, hindered)
	default:
		if taken {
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
// handler get a grain that the try held while it waited for that handler. The next try holds nothing until it has
// the awaited grain.
func (tx *transactions) pauseTries(c *call, awaited *party) {
	s, t := tx.shard, c.txn
	t.abort()
	s.counts.retried.Add(1)
	for i := range t.parties {
		p := &t.parties[i]
		p.queues = p == awaited && p.prepares
	}
	t.pause = min(max(2*t.pause, firstTryPause), lastTryPause)
	if int64(time.Since(clockOrigin)+t.pause) >= t.deadline {
		c.complete(failure.New(failure.Overloaded, "the transaction could not get %s/%s in time; nothing was done", awaited.id.Kind, awaited.id.Key).After(time.Second))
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
			holds = append(holds, &storev1.DecidedHold{Kind: p.id.Kind, Key: p.id.Key, Number: p.hold})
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
	ops := txn.Finish(false, holds...)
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
