package actors

import (
	"time"

	"github.com/quern-io/quern/actors/internal/host"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/values/codec"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// This file has the turns of a transaction's home, the last of which decides it; see transactions.go.

// turn lets a transaction advance. own is the grain that stores the result under the call's idempotency key,
// or nil. Each turn looks for a stored result again, because a retry may have overtaken the call.
func (tx *transactions) turn(own *grain, c *call) {
	s, t := tx.shard, c.txn
	c.epoch = s.ownership.epoch()
	if t.deadline == 0 {
		tx.begin(c)
	}
	if own != nil && !t.mayReplay && tx.prepareReplay(own, c) {
		return
	}
	if own != nil && s.dedup.answerRepeat(own, c) {
		t.abort()
		return
	}
	if t.provenRefusal != nil {
		tx.answerRefusal(own, c, t.provenRefusal, 0)
		return
	}
	if tx.refuseInvalid(own, c) {
		return
	}
	if s.checksActive() && !s.admission.admitCall(&admissionRequest{at: atTransaction, call: c}) {
		return
	}
	if own != nil && tx.mayLackReceipt(t) {
		t.forgetRefusal()
	}
	if t.refusal.err == nil && tx.conflicts(c) {
		return
	}
	if participants := t.nextToPrepare(); len(participants) > 0 {
		if s.rt.cfg.HoldsAll { // in a test world, the same transaction must always take the same commits
			participants = participants[:1]
		}
		tx.prepare(c, participants)
		return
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
		first, complete := tx.runAll(c)
		if decided := complete && tx.decide(own, c, first); !decided && t.suspended { // the handlers will run again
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

// begin gives a transaction its start time, its deadline and its identity.
func (tx *transactions) begin(c *call) {
	s, t := tx.shard, c.txn
	t.began = s.now()
	t.deadline = host.Earlier(c.deadline, int64(time.Since(clockOrigin)+transactionLimit))
	if t.calls {
		t.identity = c.identify()
		if t.identity.Of == "" {
			t.identity = s.numbers.newIdentity()
		}
		t.identity.Home = c.key
	}
}

// stepError is the failure of one step. The zero value means that no step has failed.
type stepError struct {
	step      uint32 // the index among all steps
	err       error
	transient bool // see stepRun.transient
}

// failure returns the error of a run that has failed.
func (k *stepRun) failure() stepError {
	return stepError{step: k.stepIndexes[k.failed], err: k.err, transient: k.transient}
}

// runAll runs the steps of the participants that do not prepare, and returns the earliest failure. If a step
// needs data from the store, it undoes all steps, arranges for another turn, and returns false.
func (tx *transactions) runAll(c *call) (first stepError, complete bool) {
	t := c.txn
	for i := range t.participants {
		if k := &t.participants[i].run; k.stepIndexes != nil {
			*k = stepRun{}
		}
	}
	t.hasRun = true
	first = t.refusal
	if first.err == nil && t.missesAgain(c) {
		tx.awaitEntries(c)
		return first, false
	}
	var watch sizeWatch
	estimate := 0
	for i := range t.participants {
		p := &t.participants[i]
		if p.prepares || (first.err != nil && (!first.needsVerdictOf(p.steps[0]) || p.grain(c).is(held|busy))) {
			continue
		}
		p.runOnce(c)
		worthReads := first.err == nil || isNotNow(first.err) // the grain may have the longest wait
		switch k := &p.run; {
		case k.err == nil:
			estimate += k.bytes
			if !watch.due(estimate) {
				continue
			}
			if err := tx.checkEffects(t); err != nil {
				if first.err == nil {
					first = stepError{step: p.steps[len(p.steps)-1], err: err}
				}
				return first, true
			}
		case k.missed() && worthReads:
			if k.miss != nil {
				t.findMisses(c)
			}
			tx.awaitEntries(c)
			return first, false
		case k.lacksInbox() && (worthReads || k.failure().step <= first.step):
			tx.awaitInbox(c, p)
			return first, false
		case first.err == nil || (!k.missed() && k.failure().step <= first.step):
			first = k.failure()
		}
	}
	return first, true
}

// checkEffects returns an error if the effects that are pending already are too large for the transaction to succeed.
func (tx *transactions) checkEffects(t *transaction) error {
	bytes := t.effectBytes()
	if !t.borrows() {
		return checkSizes(bytes, 0)
	}
	if room := tx.shard.rt.work.room; int64(bytes) > room { // otherwise it tries again with holds
		return failure.New(failure.Limit, "the transaction changes too much for the node's memory budget: %d bytes, limit %d; nothing was done", bytes, room)
	}
	return nil
}

// runOnce runs the participant's steps, unless they have already run in this turn.
func (p *participant) runOnce(c *call) {
	k := &p.run
	if k.stepIndexes != nil {
		return
	}
	k.identity = &c.txn.identity
	k.stepIndexes = p.steps
	k.steps = k.firstStep[:0]
	for _, step := range p.steps {
		k.steps = append(k.steps, &c.steps[step])
	}
	p.shard.transactions.runSteps(p.grain(c), c, k)
}

// undo undoes the steps whose effects are pending. The caller must run all their shards.
func (t *transaction) undo() {
	for i := range t.participants {
		if p := &t.participants[i]; p.run.pending {
			p.shard.transactions.undoSteps(&p.run)
		}
	}
}

// awaitInbox undoes the steps, and gives a call another turn once the inbox of a participant's grain has been read.
func (tx *transactions) awaitInbox(c *call, p *participant) {
	c.txn.undo()
	if !p.borrowed {
		tx.shard.mail.awaitInbox(p.grain(c), c)
		return
	}
	p.sends = true
	tx.awaitGrain(c, p)
}

// decide commits or refuses a transaction whose steps have run, or arranges for another turn and returns false. All
// participants that prepare have holds, unless one has refused. The last argument is the result of runAll.
func (tx *transactions) decide(own *grain, c *call, first stepError) bool {
	s, t := tx.shard, c.txn
	var err error
	replyBytes := 0
	if first.err != nil {
		err = tx.refusalOf(c, first)
	} else {
		effectBytes := t.effectBytes()
		if effectBytes > maxEffectBytes && t.borrows() { // each hold has a limit of its own
			t.undo()
			tx.retryWithHolds(c)
			return false
		}
		t.gatherResults(c)
		replyBytes = codec.Size(c.reply)
		err = checkSizes(effectBytes, replyBytes)
		if err == nil && t.batched != nil && !t.batched.reserve(replyBytes) {
			t.undo()
			c.complete(errLeavesBatch)
			return false
		}
	}
	s.counts.turns.Add(uint64(len(c.steps)))
	if err != nil && (own == nil || !isKept(err) || first.transient) {
		t.undo()
		tx.refuseWithoutCommit(own, c, err, first.transient)
		return true
	}
	if t.borrows() && !t.joined && !tx.join(c) {
		return false
	}

	if err == nil && t.batched != nil {
		t.batched.encodeReply(replyBytes)
	}
	_, err = s.keepResult(own, c, false, err)
	if err != nil {
		t.undo()
	}
	if own != nil && t.calls && isKept(err) {
		tx.keepReceipts(c, err != nil)
	}
	c.wrote = c.idempotencyKey != "" || c.client != nil
	var flags grainFlags
	if err == nil {
		flags = tx.commit(c)
	}
	if t.borrows() { // the home's next commit stands for those of all shards
		flags = dirty
	}
	t.abort()
	flags |= tx.stepFlags(c)
	t.reusable = s.rt.durable && flags&dirty != 0 && err == nil && t.home == nil
	s.gate.answer(own, flags, c, err)
	return true
}

// effectBytes returns the size of the pending effects. It encodes them only if an estimate exceeds the limit.
func (t *transaction) effectBytes() (bytes int) {
	for i := range t.participants {
		bytes += t.participants[i].run.bytes
	}
	if bytes <= maxEffectBytes {
		return bytes
	}
	bytes = 0
	for i := range t.participants {
		if p := &t.participants[i]; p.run.pending {
			bytes += p.shard.transactions.storedBytes(&p.run)
		}
	}
	return bytes
}

// gatherResults puts the results of the holds into the call's reply.
func (t *transaction) gatherResults(c *call) {
	reply, _ := c.reply.(*quernv1.TransactionServiceCommitResponse)
	conditions := len(c.steps) - len(reply.GetResults())
	for at := range t.participants {
		p := &t.participants[at]
		operations := p.steps[len(p.steps)-len(p.results):]
		for i, result := range p.results {
			reply.Results[int(operations[i])-conditions] = result
		}
	}
}

// commit applies the pending effects, and records the decision to commit the holds. It returns the flag
// dirty if the reply must wait for a decision.
func (tx *transactions) commit(c *call) (flags grainFlags) {
	s, t := tx.shard, c.txn
	for i := range t.participants { // before any effect, so that a purge spares the messages of its transaction
		if p := &t.participants[i]; p.run.pending {
			p.run.moment = kind.Moment{Number: p.shard.numbers.latest()}
		}
	}
	for i := range t.participants {
		if p := &t.participants[i]; p.run.pending {
			c.wrote = p.shard.transactions.applySteps(&p.run) || c.wrote
		}
	}
	s.counts.transactions.Add(1)
	if !t.holdsAny() {
		return 0
	}
	s.counts.decided.Add(1)
	s.gate.requireAll()
	tx.recordDecision(t)
	c.wrote = true
	return dirty
}
