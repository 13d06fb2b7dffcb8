package actors

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/actors/internal/epochs"
	"github.com/quern-io/quern/actors/internal/host"
	"github.com/quern-io/quern/actors/internal/keyimport"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/actors/internal/txn"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/wire/callinfo"
	"github.com/quern-io/quern/keyspace"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// This file tells how transactions work, and takes each to its turns. A transaction is one call whose steps run on several
// grains, its participants. The shard of its key is its home. All callers take the same path:
//
//	compose ─► accept ─► turn ─┬─ borrow the node's other shards ─┬─► runAll ─► decide ─┬─► apply ─► gate ─► reply
//	             ▲             └─ prepare: a hold at each other   │                     └─► undo ──► gate ─► refusal
//	             │                grain, after one commit there ──┘
//	             └──── after each wait: for a load, a shard, a grain, entries or a reply
//
// The last turn decides. It runs the steps of all participants that have no hold, in place, and leaves their effects pending.
// It then applies them all, or undoes them all. A turn never blocks. If anything is missing, it undoes its steps and gives
// back its shards, and the call gets another turn later. So a handler may run more than once.
//
// # Why a transaction is atomic
//
// In memory, the invariant is that no effects are pending between turns. The deciding turn is the only runner of all its
// shards, so no call, message or commit can come between two of its steps. Each way out of that turn passes
// transaction.undo or transactions.commit, even if a handler ends its goroutine or never returns.
//
// In the store, the invariant is that one atomic write decides. A commit starts between turns and takes all changes of its
// shard, so the home's next commit has its grains and the stored result together. The other grains depend on that commit
// in one of two ways:
//
//   - The next commits of the borrowed shards form a joint with it, which the store writes all or none. A shard that was
//     only read joins too: its part proves its epoch, and fails with the commit in flight, whose state the steps may have seen.
//   - A held grain has stored its effects beforehand, beside its old state, and runs nothing until it knows the outcome.
//     The home's commit has a decision that lists the holds. They are applied once that is durable, which runs none of the
//     program's code, and so cannot fail. The home forgets the decision when all have confirmed that durably.
//
// No record says that an attempt has aborted. A hold that hears nothing asks its home, which answers "abort" if it knows neither
// a decision nor a running attempt. That answer stays true, because an attempt can decide only in the activation that began it.
//
// # Why it is strictly serializable, and applied once
//
// At the deciding turn, each participant is either in that turn or held, so the transaction takes effect at that moment. Its
// reply waits for the home's commit. From then on, each grain has the effects or is still held, and even a read waits for a hold.
// Whatever reads the store without a turn must therefore wait for a hold too, or look into it; see internal/record/holds.go.
//
// Each turn first looks for a stored result, and the deciding turn stores it with the effects. So of all tries that reach the
// home, only one commits. A refusal has no effects. Unless an idempotency key stores it, it needs no commit, and waits only
// until the states that it has seen are durable.
//
// # The other files
//
//	transactions_turn.go      the turns of the home
//	transactions_steps.go     the steps on one grain, and their pending effects
//	transactions_refusal.go   refusals, and the verdicts of their calls
//	transactions_receipts.go  how a purge reaches the stored result
//	transactions_joint.go     borrowed shards, and when holds are used instead; transactions_borrow.go waits for them
//	transactions_fetch.go     reads of the entries that steps have missed
//	transactions_attempt.go   the home's side of holds, without deadlocks; package txn has its decisions and queues
//	holds*.go                 the participant's side; also transactions_offshard.go
//	transactions_batch.go     the transactions of a batch, which share a goroutine
//
// The commands of any Composer consist of steps. Those of a Gatherer, which is an import, are independent, and this file runs them
// one by one; see transactions_import.go.

// grainOf returns the grain that transactions.accept last found for a step, or nil if no grain was
// found.
func grainOf(st *Step) *grain {
	g, _ := st.Grain.(*grain)
	return g
}

// transactions is the part that runs calls on several grains: transactions, independent operations and
// imports. It stores nothing itself: its changes are committed with the grains, or as decisions.
type transactions struct {
	part
	items []*grain // the grains of the running call
	// running is the run whose handler is running, and step is the index of that handler's step. pending is the run
	// whose effects are in the shard's. Invariant: both runs are nil between turns.
	running, pending *stepRun
	step             int
	spare            []*asideEffects
	// alone is the grain of the independent operation whose handler is running.
	// Invariant: alone is nil between turns.
	alone *grain
	// attempts has the running attempts, by their numbers.
	attempts map[uint64]*transaction
	// unmatchedReceipts counts the receipts that purges have followed to this shard without finding a result.
	unmatchedReceipts uint64
	// lent is the estimated time of the costly turns for which the shard has been lent in the mailbox's cycle
	// lentCycle; see mayLend.
	lent      time.Duration
	lentCycle uint64
	// loadWaiters contains the calls that need the stored decisions.
	// Invariant: empty once those are loaded.
	loadWaiters waitQueue
	// stateChunks has the chunks received so far of each state that is imported in several
	// chunks.
	stateChunks keyimport.Chunks
}

func (tx *transactions) audit(a *audit) {
	a.require("transactions.running", tx.running == nil && tx.pending == nil && tx.alone == nil)
	a.require("transactions.loadWaiters", !tx.shard.decisions.Loaded() || tx.loadWaiters.len() == 0)
	a.waiting += tx.loadWaiters.len()
}

// compose splits the command of a Composer into steps, and validates the steps.
func (r *Runtime) compose(of Composer, key string, command, reply proto.Message) ([]Step, error) {
	steps, err := of.Compose(command, reply)
	if err != nil {
		return nil, err
	}
	_, each := of.(Gatherer)
	for i := range steps {
		st := &steps[i]
		err := keyspace.Check(st.Key)
		if each && err != nil {
			st.Err = err
			continue
		}
		if err == nil && st.Guarded() {
			err = checkGuard(cmp.Or(st.Guard, st.ReadGuard))
		}
		st.KindIndex = r.catalog.Index(st.Kind)
		switch {
		case err != nil:
		case each && r.shardOf(st.Key) != r.shardOf(key):
			return nil, failure.New(failure.InvalidField, "keys %q and %q are in different shards", st.Key, key)
		case st.KindIndex < 0 || (r.kinds[st.KindIndex].composer != nil && st.Imported == nil) || (st.Call != nil && !r.kinds[st.KindIndex].userCode):
			err = r.catalog.Unknown(st.Kind)
		case !each && !r.mayPrepare(command, st.KindIndex) && r.isApart(st.Key, key):
			err = failure.New(failure.CrossShard, "the %s %q is not in the shard of %q; give them the same tag in braces, or use a guard", st.Kind, st.Key, key)
		}
		if err != nil {
			return nil, blame(steps, i, err)
		}
		if st.Guard != nil && st.Call != nil && r.kinds[st.KindIndex].reads(st.Command) { // the client does not know the method
			st.Guard, st.ReadGuard = nil, st.Guard
		}
		if st.Imported != nil {
			st.Err = r.convertImport(st)
		}
	}
	return steps, nil
}

// blame adds the index of the failed step to its error.
func blame(steps []Step, i int, err error) error {
	list, first := "conditions", 0
	if steps[i].Reply != nil {
		list = "operations"
		for steps[first].Reply == nil {
			first++
		}
	}
	e, ok := err.(*failure.Error)
	if !ok {
		return failure.Wrap(err, failure.HandlerFailed, "%s[%d] cannot be part of a transaction; nothing was done", list, i-first)
	}
	named := *e
	named.Message = fmt.Sprintf("%s[%d]", list, i-first)
	if e.Message != "" {
		named.Message += ": " + e.Message
	}
	return &named
}

// accept runs a transaction's turn, once all its grains are resident.
func (tx *transactions) accept(c *call) {
	s := tx.shard
	if !s.suspects.decodeSteps(c) || tx.awaitsImport(c) {
		return
	}
	if t := c.txn; t != nil && t.hasRun && t.provenRefusal == nil {
		c.rewind(s.rt)
	}
	for i := range c.steps {
		if !c.txn.elsewhere(i) && s.residents.memoryFull(c.steps[i].KindIndex, c.steps[i].Key) {
			s.refuse(c, errMemoryFull)
			return
		}
	}
	tx.items = tx.items[:0]
	var own, last *grain
	if c.idempotencyKey != "" {
		own = s.residents.find(c.kindIndex, c.key)
		tx.items = append(tx.items, own)
		if s.dedup.needsLookup(own, c, c.idempotencyKey) || own.is(loading) {
			last = own
		}
	}
	for i := range c.steps {
		st := &c.steps[i]
		st.Grain = nil
		if st.Err != nil || c.txn.elsewhere(i) {
			continue
		}
		g := s.residents.find(st.KindIndex, st.Key)
		st.Grain, tx.items = g, append(tx.items, g)
		in := st.Imported
		looksUp := s.dedup.needsLookups(g, c, in.GetAnswers())
		if own != nil && st.Call != nil { // the grain may get a receipt
			looksUp = s.dedup.mayBePurging(g)
		}
		inbox := keyimport.NeedsInbox(s.rt.kinds[st.KindIndex].indexer, in) || (g.kind.userCode && s.isDue(g))
		if s.residents.needsLoad(g, st.Guarded() || len(in.GetGuards()) > 0, inbox) || looksUp {
			last = g // loads run in the order of their requests, so this grain's load finishes last
		}
	}
	switch of, each := s.rt.kinds[c.kindIndex].composer.(Gatherer); {
	case last != nil:
		tx.waitPinned(c, last)
		if !each && c.txn.borrows() {
			tx.loadBorrowed(c)
		}
	case !each:
		tx.turn(own, c)
	case !tx.awaitsHold(c):
		tx.eachTurn(c, of)
	}
	clear(tx.items)
}

// awaitsHold reports whether a call with independent operations has to wait, because one of its grains is held.
func (tx *transactions) awaitsHold(c *call) bool {
	at := slices.IndexFunc(tx.items, func(g *grain) bool { return g.is(held) })
	if at >= 0 {
		tx.shard.holds.await(tx.items[at], c)
	}
	return at >= 0
}

// waitPinned makes a call wait for the load of one of its grains, and keeps the call's other grains
// resident. Otherwise, loading one of the grains could evict another of them when memory is short.
func (tx *transactions) waitPinned(c *call, on *grain) {
	for _, g := range tx.items {
		if g != nil {
			g.extras().pins++
			c.pins = append(c.pins, g)
		}
	}
	on.extras().loadWaiters.add(&tx.shard.waiting, c)
}

// eachTurn runs the turn of a call whose operations succeed or fail independently.
func (tx *transactions) eachTurn(c *call, of Gatherer) {
	s := tx.shard
	if !s.admission.admitCall(&admissionRequest{at: atSteps, call: c, steps: c.steps}) {
		return
	}
	c.epoch, c.wrote = s.ownership.epoch(), true
	for i := range c.steps {
		st := &c.steps[i]
		if st.Err == nil {
			st.Err = s.expire(grainOf(st), c)
		}
		if st.Err == nil {
			st.Err = tx.importKey(grainOf(st), c, st)
		}
	}
	s.crashes.End()
	s.counts.turns.Add(uint64(len(c.steps)))
	s.rt.mail.calls.note()
	of.Gather(c.steps, c.reply)
	var err error
	if c.client != nil {
		_, err = s.sessions.keepResult(nil, c, false, nil)
	}
	s.gate.answer(nil, tx.stepFlags(c), c, err)
}

// handleAlone runs the handler of an independent operation, and applies its effects.
func (tx *transactions) handleAlone(g *grain, c *call, command, reply proto.Message) error {
	s := tx.shard
	before := g.size()
	tx.alone = g
	changed, err := s.runHandler(g, c, command, reply)
	tx.alone = nil
	s.effects.apply(s, g, changed, before)
	return err
}

// abandon ends the step or the independent operation whose handler does not return. It returns the grain
// on which that handler runs, which may be a copy. It returns nil if no such handler is running.
func (tx *transactions) abandon() *grain {
	g := tx.alone
	if tx.running != nil {
		g = tx.running.target
	}
	tx.running = nil
	tx.alone = nil
	return g
}

// stepFlags returns the combined flags of all grains that the steps have read or changed, and of the
// call's session.
func (tx *transactions) stepFlags(c *call) (flags grainFlags) {
	s := tx.shard
	for i := range c.steps {
		if g := grainOf(&c.steps[i]); g != nil {
			flags |= g.flags
		}
	}
	if flags&dirty != 0 { // even if the transaction only read the dirty state
		s.gate.requireAll()
	}
	if c.numbered {
		flags |= c.client.flags
	}
	return flags
}

// skipUnreadable removes from q the calls that consist of independent operations. It resumes
// those calls, which then skip their operations on the grain g, whose record cannot be decoded.
func (tx *transactions) skipUnreadable(g *grain, q *waitQueue, err error) {
	s := tx.shard
	independent := q.extract(func(c *call) bool { return c.steps != nil && s.rt.kinds.gathers(c.kindIndex) })
	for c := range independent.all {
		for i := range c.steps {
			if st := &c.steps[i]; st.Key == g.key {
				st.Err = err
			}
		}
	}
	independent.resume()
}

// A step that calls a user-defined kind needs the same access check, request hash and conversion of a stored reply
// as a single call. These happen outside the step's turn.

// isApart reports whether a key counts as outside the shard of a transaction's home.
func (r *Runtime) isApart(key, home string) bool {
	if r.cfg.TagsApart {
		return keyspace.Tag(key) != keyspace.Tag(home)
	}
	return r.shardOf(key) != r.shardOf(home)
}

func (r *Runtime) shardOf(key string) *shard {
	return r.shards[keyspace.Shard(key, uint32(len(r.shards)))]
}

func isCall(st Step) bool { return st.Call != nil }

// refuseSteps returns an error if a client names an internal method. A stored result is returned without a
// turn, in which the kind would refuse the caller. For a mistake in a call's JSON text, it only sets
// Step.Invalid, because another program or release may have applied an earlier try.
func (t kindTable) refuseSteps(by *callinfo.Info, steps []Step) error {
	for i := range steps {
		st := &steps[i]
		if st.Call == nil || by.FromGrain() || t[st.KindIndex].restricter == nil {
			continue
		}
		restricter := t[st.KindIndex].restricter
		if err := restricter.RefuseClient(st.Command); err != nil {
			return blame(steps, i, err)
		}
		command, _ := st.Command.(*quernv1.GrainCommand)
		if command.GetEncoding() == quernv1.Encoding_ENCODING_JSON && !command.GetStrict() {
			st.Invalid = restricter.RefuseJSON(command)
		}
	}
	return nil
}

// hashSteps returns the hash of a transaction that has calls. It does not depend on how their requests are
// encoded.
func (t kindTable) hashSteps(steps []Step) (kind.Hash, error) {
	released, exact := make([]byte, 0, 256), make([]byte, 0, 256)
	normal, hasNormal := make([]byte, 0, 256), false
	for i := range steps {
		st := &steps[i]
		one, err := t.hashStep(st)
		if err != nil {
			return kind.Hash{}, blame(steps, i, err)
		}
		released = binary.BigEndian.AppendUint64(released, one.Released)
		released = append(binary.AppendUvarint(released, uint64(len(st.Key))), st.Key...)
		exact = binary.BigEndian.AppendUint64(exact, one.Exact)
		normal = binary.BigEndian.AppendUint64(normal, cmp.Or(one.Normal, one.Exact, one.Released))
		normal = append(binary.AppendUvarint(normal, uint64(len(st.Key))), st.Key...)
		hasNormal = hasNormal || one.Normal != 0
	}
	first, second := sha256.Sum256(released), sha256.Sum256(append(exact, released...))
	hash := kind.Hash{Released: binary.BigEndian.Uint64(first[:]), Exact: binary.BigEndian.Uint64(second[:])}
	if hasNormal {
		third := sha256.Sum256(normal)
		hash.Normal = binary.BigEndian.Uint64(third[:])
	}
	return hash, nil
}

func (t kindTable) hashStep(st *Step) (hash kind.Hash, err error) {
	if hasher := t[st.KindIndex].hasher; hasher != nil && st.Call != nil {
		hash, st.Request, err = hasher.HashForTurn(st.Command)
		return hash, err
	}
	if tokenOf(st) != nil {
		return record.HashGuarded(string(proto.MessageName(st.Command)), st.Command)
	}
	return record.HashRequest(string(proto.MessageName(st.Command)), st.Command)
}

// replayCalls converts the results of the calls in a stored reply to the versions and encodings of a retry.
func (r *Runtime) replayCalls(c *call) error {
	reply, _ := c.reply.(*quernv1.TransactionServiceCommitResponse)
	conditions := len(c.steps) - len(reply.GetResults())
	for i, result := range reply.GetResults() {
		stored := result.GetCall()
		if stored == nil {
			continue
		}
		if conditions < 0 || c.steps[conditions+i].Call == nil {
			return failure.New(failure.Internal, "the stored result does not match the transaction")
		}
		st := &c.steps[conditions+i]
		one := &quernv1.GrainReply{Reply: stored.GetReply()}
		if stored.GetJson() != "" {
			one.Reply, one.Encoding = []byte(stored.GetJson()), quernv1.Encoding_ENCODING_JSON
		}
		if err := r.kinds[st.KindIndex].replayer.Replay(st.Command, one, max(1, stored.GetVersion())); err != nil {
			return err
		}
		st.Call, st.Reply = stored, one
		st.SetResult(r.replyVersion(st.KindIndex, st.Command))
	}
	return nil
}

// A decision is the home's durable record that a transaction with holds has committed; see txn.Decisions.

// decisionHost implements txn.Shard.
type decisionHost struct{ shardHost }

func (h decisionHost) Loaded(err error) {
	if err != nil {
		h.transactions.loadWaiters.fail(host.Unreadable(err))
		return
	}
	h.transactions.loadWaiters.resume()
}

func (h decisionHost) Finish(holds []*storev1.DecidedHold, done func(results []error)) {
	ops := txn.FinishRequests(true, holds...)
	h.inBackground(readTimeout, func(ctx context.Context) func() {
		h.owner.rt.storeStage(h.owner)
		h.owner.rt.sendStage(ctx, ops)
		results := make([]error, len(ops))
		for i, o := range ops {
			results[i] = o.Err
		}
		return func() { done(results) }
	})
}

// start reads the decisions that earlier activations have left. Their holds may have messages to send, so
// this does not wait for a call.
func (tx *transactions) start() {
	if s := tx.shard; s.rt.catalog.Index(handles.KindTransaction) >= 0 {
		s.decisions.Load()
	}
}

// awaitDecisions reports whether a call has to wait until the decisions have been read.
func (tx *transactions) awaitDecisions(c *call) bool {
	s := tx.shard
	if s.decisions.Loaded() {
		return false
	}
	tx.loadWaiters.add(&s.waiting, c)
	tx.start()
	return true
}

// recordDecision ends a transaction's attempt with a decision, which joins the next commit.
func (tx *transactions) recordDecision(t *transaction) {
	s := tx.shard
	d := &storev1.Decision{Attempt: t.attempt}
	d.Holds = t.endAttempt()
	s.gate.charge(s.decisions.Decide(d))
}

// outcomeTurn tells a participant whether its hold has committed. While the attempt is running, there is no outcome
// yet.
func (tx *transactions) outcomeTurn(c *call, asked *storev1.Decision, out *quernv1.HoldResponse) {
	s := tx.shard
	if s.ownership.epoch() < asked.GetAttempt()>>epochs.Shift { // a former owner, which has not noticed that yet
		c.complete(errNotOwner)
		return
	}
	if tx.awaitDecisions(c) {
		return
	}
	if tx.attempts[asked.GetAttempt()] == nil {
		out.Status = s.decisions.Outcome(asked)
	}
	s.ownership.reply(c, nil)
}

// busy reports whether an attempt is running.
func (tx *transactions) busy() bool { return len(tx.attempts) > 0 }

// reset passes the calls to the next activation, in which they start new attempts.
func (tx *transactions) reset() {
	o := &tx.shard.ownership
	tx.running = nil
	tx.endAttempts(o.deferCall)
	o.deferAll(&tx.loadWaiters)
}
