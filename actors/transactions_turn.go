package actors

import (
	"time"

	"github.com/quern-io/quern/actors/internal/host"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/kind"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// A transaction is decided in one turn of its home, the deciding turn. That turn runs the steps of all participants
// that have no hold on copies of their states (transactions_capture.go), and applies the effects only if all steps
// have succeeded. Those participants are in the home, or in borrowed shards (transactions_joint.go).
//
// A commit starts between turns and takes all dirty states, so the store gets either all or none of those changes,
// together with the stored result and the decision to commit the holds. The reply is sent once every state that the
// steps have read or changed is durable.

// turn lets a transaction advance. own is the grain that stores the result under the call's idempotency key,
// or nil. Each turn looks for a stored result again, because a retry may have overtaken the call.
func (tx *transactions) turn(own *grain, c *call) {
	s, t := tx.shard, c.txn
	c.epoch = s.ownership.epoch()
	if t.call == nil {
		tx.begin(c)
	}
	if own != nil && !t.mayReplay && tx.prepareReplay(own, c) {
		return
	}
	if own != nil && s.dedup.answerRepeat(own, c) {
		t.abort()
		return
	}
	if tx.refuseInvalid(own, c) {
		return
	}
	if s.checksActive() && !s.admission.admitCall(&admissionRequest{at: atTransaction, call: c}) {
		return
	}
	if own != nil && tx.mayLackReceipt(t) {
		t.refusal = nil
	}
	if t.refusal == nil {
		if tx.conflicts(c) {
			return
		}
		if participants := t.nextToPrepare(); len(participants) > 0 {
			if s.rt.holdsAll() { // in a test world, the same transaction must always take the same commits
				participants = participants[:1]
			}
			tx.prepare(c, participants)
			return
		}
	}
	t.withBorrowed(s, func() {
		asks := s.checksActive() && (t.borrows() || c.callsInHome())
		if asks && !s.admission.admitCall(&admissionRequest{at: atSteps, call: c, steps: c.steps}) {
			return
		}
		if t.borrows() && !tx.borrow(c) {
			s.crashes.Retry()
			return
		}
		tx.decidingTurn(own, c)
		if t.suspended { // the handlers have yet to show that they can reach their ends
			s.crashes.Retry()
		} else {
			s.crashes.End()
		}
	})
}

// refuseInvalid ends a transaction in its first turn if a step is invalid, and reports whether it has. The error is not
// stored, because the corrected request may have the same hash.
func (tx *transactions) refuseInvalid(own *grain, c *call) bool {
	for i := range c.steps {
		if c.steps[i].Invalid == nil {
			continue
		}
		err := blame(c.steps, i, c.steps[i].Invalid)
		if own == nil {
			c.complete(err)
		} else { // only the shard's owner can tell that there is no stored result
			tx.shard.gate.answer(own, 0, c, err)
		}
		return true
	}
	return false
}

// callsInHome reports whether a transaction that borrows no shard calls a user-defined grain of its home.
func (c *call) callsInHome() bool {
	for i := range c.steps {
		if st := &c.steps[i]; st.Call != nil && st.Grain != nil {
			return true
		}
	}
	return false
}

// begin gives a transaction its start time, its deadline and its ID.
func (tx *transactions) begin(c *call) {
	s, t := tx.shard, c.txn
	t.call, t.began = c, s.now()
	t.deadline = host.Earlier(c.deadline, int64(time.Since(clockOrigin)+transactionLimit))
	if t.calls {
		of := c.identify()
		if of.Of == "" {
			of = s.numbers.newIdentity()
		}
		t.id = of.ID(s.turnArg.Cluster(), handles.KindTransaction, c.key)
	}
}

// decidingTurn commits or refuses a transaction. All participants that prepare have holds, unless one has refused.
func (tx *transactions) decidingTurn(own *grain, c *call) {
	s, t := tx.shard, c.txn
	captures := make([]capture, len(t.participants))
	first, complete := tx.captureAll(c, captures)
	if !complete {
		return
	}
	if t.borrows() && !t.joined && !tx.join(c) {
		c.rewind(s.rt)
		return
	}
	var err error
	if first.err != nil {
		err = blame(c.steps, int(first.step), first.err)
		if isTokenRefusal(&c.steps[first.step], first.err) {
			err = s.guards.blameToken(err)
		}
	} else {
		size := effectBytes(captures)
		if size > maxEffectBytes && t.borrows() { // each hold has a limit of its own
			c.rewind(s.rt)
			tx.retryWithHolds(c)
			return
		}
		t.gatherResults(c)
		err = checkSizes(size, c.reply)
	}
	s.counts.turns.Add(uint64(len(c.steps)))
	if !first.transient {
		_, err = s.keepResult(own, c, false, err)
		if own != nil && t.calls && isKept(err) {
			tx.keepReceipts(c, err != nil)
		}
	}
	c.wrote = c.idempotencyKey != "" || c.client != nil
	var flags grainFlags
	if err == nil {
		flags = tx.commit(c, captures)
	}
	if t.borrows() { // the home's next commit stands for those of all shards
		flags = dirty
	}
	t.abort()
	s.gate.answer(own, flags|tx.stepFlags(c), c, err)
}

// stepError is the failure of one step. The zero value means that no step has failed.
type stepError struct {
	step      uint32 // the index among all steps
	err       error
	transient bool // see capture.transient
}

// captureAll runs the steps of the participants that do not prepare, and returns the earliest failure. If a step
// needs data from the store, it arranges for another turn, and returns false.
func (tx *transactions) captureAll(c *call, captures []capture) (first stepError, complete bool) {
	t := c.txn
	first = stepError{step: t.refusedStep, err: t.refusal}
	if first.err == nil && t.missesAgain(c, captures) {
		tx.awaitEntries(c, captures)
		return first, false
	}
	for i := range t.participants {
		p, k := &t.participants[i], &captures[i]
		if p.prepares || (first.err != nil && (p.steps[0] > first.step || p.grain(c).is(held|busy))) {
			continue
		}
		p.captureOnce(c, k)
		switch {
		case k.err == nil:
		case first.err != nil && (k.missed() || k.failedStep() > first.step):
		case k.err == errInboxUnread: //nolint:errorlint // refuseSend returns it bare
			tx.awaitInbox(c, p, p.grain(c))
			return first, false
		case k.missed():
			if k.miss != nil {
				t.findMisses(c, captures)
			}
			tx.awaitEntries(c, captures)
			return first, false
		default:
			first = stepError{step: k.failedStep(), err: k.err, transient: k.transient}
		}
	}
	return first, true
}

// captureOnce runs the participant's steps, unless they have already run in this turn.
func (p *participant) captureOnce(c *call, k *capture) {
	if k.stepIndexes != nil {
		return
	}
	k.id = c.txn.id
	k.stepIndexes = p.steps
	k.steps = k.firstStep[:0]
	for _, step := range p.steps {
		k.steps = append(k.steps, &c.steps[step])
	}
	p.shard.transactions.capture(p.grain(c), c, k)
}

// awaitInbox gives a call another turn once the inbox of a participant's grain has been read.
func (tx *transactions) awaitInbox(c *call, p *participant, g *grain) {
	if !p.borrowed {
		tx.shard.mail.awaitInbox(g, c)
		return
	}
	p.sends = true
	c.rewind(tx.shard.rt)
	tx.awaitGrain(c, p)
}

// failedStep returns the index, among all steps of the transaction, of the step that has failed.
func (k *capture) failedStep() uint32 { return k.stepIndexes[k.failed] }

// gatherResults puts the results of the holds into the call's reply.
func (t *transaction) gatherResults(c *call) {
	reply, _ := c.reply.(*quernv1.TransactionServiceCommitResponse)
	conditions := len(c.steps) - len(reply.GetResults())
	for _, p := range t.participants {
		operations := p.steps[len(p.steps)-len(p.results):]
		for i, result := range p.results {
			reply.Results[int(operations[i])-conditions] = result
		}
	}
}

// commit applies the captures to their grains, and records the decision to commit the holds. It returns the flag
// dirty if the reply must wait for a decision.
func (tx *transactions) commit(c *call, captures []capture) (flags grainFlags) {
	s, t := tx.shard, c.txn
	for i := range captures { // before any adoption, so that a purge spares the messages of its transaction
		if p := &t.participants[i]; !p.prepares {
			captures[i].moment = kind.Moment{Number: p.shard.numbers.latest()}
		}
	}
	for i := range captures {
		if k, o := &captures[i], t.participants[i].shard; k.writes() || k.touched {
			o.effects.adopt(o, grainOf(&c.steps[k.stepIndexes[0]]), &k.stored, k.changedState(), k.moment)
			c.wrote = c.wrote || k.writes()
		}
	}
	s.counts.transactions.Add(1)
	if !t.holdsAny() {
		return 0
	}
	s.counts.decided.Add(1)
	s.gate.requireAll()
	tx.decide(t)
	c.wrote = true
	return dirty
}
