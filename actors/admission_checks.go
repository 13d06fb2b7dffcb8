package actors

import (
	"errors"
	"time"

	"github.com/quern-io/quern/actors/internal/isolation/blocks"
	"github.com/quern-io/quern/actors/internal/isolation/crashes"
	"github.com/quern-io/quern/actors/internal/isolation/hangs"
	"github.com/quern-io/quern/actors/internal/overload"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/wire/op"
)

// This file has the admission checks. To add one, write its method here, call it from admission.decide, make
// shard.checksActive true while it is in effect, and add a row to TestAdmission in internal/test/data.

// errNoJoint refuses a joint that could delay other shards. It reaches no caller.
var errNoJoint = errors.New("actors: the transaction must use holds")

// checkReadOnly refuses writes in a read-only shard. It does so in the turn in which a write would take effect, so
// the commit that stores the mode follows every write that the shard will ever acknowledge. Messages and tasks
// wait as in a pause.
//
// The shard still commits the changes that no caller waits for, and that a restored store would make too: it ends
// the holds of decided transactions, expires states, builds indexes and keeps sessions.
func (ad *admission) checkReadOnly(r *admissionRequest) (result admissionResult) {
	s := ad.shard
	switch r.at {
	case atFastPath, atDryRun, atInboxes:
		result.wait = s.errReadOnly != nil
	case atOperation:
		_, visits := r.call.command.(*kind.Visit)
		if s.errReadOnly != nil && !visits && !s.isRead(r.call) {
			result.refusal = s.errReadOnly
		}
	case atTransaction, atJoint, atSteps, atToken:
		result.refusal = s.errReadOnly
	default:
	}
	return result
}

// A deciding turn blocks all its shards, and any handler delays the commits that are joined with its shard's. That does
// more harm than a hold if a kind's handlers take longHandler on average, or those of one transaction take longTurn.
const (
	longHandler = 10 * time.Millisecond
	longTurn    = 100 * time.Millisecond
)

// checkOverload makes the handlers of costly kinds wait for a processor; see internal/overload. Tasks need no
// check, because that package's scheduler starts all their attempts.
func (ad *admission) checkOverload(r *admissionRequest) (result admissionResult) {
	s := ad.shard
	switch r.at {
	case atArrival:
		return ad.awaitProcessor(r.call)
	case atFastPath:
		result.wait = s.rt.overload.Costly(r.kindIndex)
	case atJoint:
		isLong := func(q *queuedCall) bool { return processorHost{s.activation}.cost((*call)(q)) >= longHandler }
		if s.rt.hasLongHandlers() && s.processors.Contains(isLong) {
			result.refusal = errNoJoint
		}
	case atBorrowed:
		c := (*queuedCall)(r.call)
		if !s.rt.overload.Admits(time.Since(clockOrigin), c.txn.waitingSince, c.Deadline(), c.Gone()) {
			result.refusal = overload.ErrShed
		}
	case atJointGrain:
		if s.rt.overload.Cost(r.kindIndex) >= longHandler {
			result.refusal = errNoJoint
		}
	default:
	}
	return result
}

// awaitProcessor queues a call that needs a processor, unless the queue is full or the caller has gone.
func (ad *admission) awaitProcessor(c *call) admissionResult {
	s, class := ad.shard, classOf(c)
	switch {
	case c.granted:
		c.granted = false
		return admissionResult{}
	case c.arrival.number != 0 && c.work == nil && !c.finished && op.Gone(c.done): // it has waited for its grain
		c.release()
		return admissionResult{refusal: overload.ErrShed}
	case !s.rt.overload.Active() || processorHost{s.activation}.cost(c) == 0:
		return admissionResult{}
	case class == overload.Calls && c.place == 0 && s.processors.Calls().Len() >= s.rt.cfg.QueueLimit:
		c.release()
		s.counts.overloaded.Add(1)
		return admissionResult{refusal: errShardFull}
	default:
		op.Queued(c.done)
		s.processors.Add(class, (*queuedCall)(c))
		return admissionResult{wait: true}
	}
}

// checkCrashes makes a run that may have crashed a node wait for its crash mark, and refuses one that is known to
// have done so; see internal/isolation/crashes. A refused message or task has been given the time of its next try.
func (ad *admission) checkCrashes(r *admissionRequest) admissionResult {
	s, g := ad.shard, r.grain
	var d crashes.Decision
	switch r.at {
	case atFastPath, atDryRun:
		d.Wait = ad.mayNeedMark(g, r.resent)
	case atOperation:
		d = ad.markOperation(g, r.call, r.resent)
	case atMessage:
		d = s.crashes.AdmitMessage(g.storedAddress(), &r.message.MessageRecord, r.message.marked)
		ad.updateFlag() // the message may have brought losses that the ledger had forgotten
	case atTask:
		if r.call == nil {
			d.Wait = s.crashes.MayMarkTask(g.storedAddress(), &r.message.MessageRecord)
			break
		}
		d = s.crashes.AdmitTask(g.storedAddress(), &r.message.MessageRecord)
		ad.updateFlag()
	case atDecoding:
		d = s.crashes.AdmitCall(s.suspects.decodingRun(r.call), r.call.info.IsResent())
	case atJointGrain:
		d.Wait = s.rt.kinds[r.kindIndex].userCode && s.crashes.AwaitsRecord()
	case atSteps:
		d = ad.markSteps(r.steps, r.call.info.IsResent())
	case atUserCode: // steps share their mark, but the evidence of a crash names one of them
		_, imports := r.command.(*kind.Import)
		if (imports || s.transactions.runningStep() != nil) && s.crashes.Watches(g.storedAddress()) {
			run, _ := callRun(g, r.command)
			return admissionResult{refusal: s.crashes.Refusal(run)}
		}
	default:
	}
	if d.Err != nil {
		return admissionResult{refusal: d.Err, permanent: d.Stopped}
	}
	if d.Wait && r.call != nil {
		s.suspects.await(r.call)
	}
	return admissionResult{wait: d.Wait}
}

// mayNeedMark reports whether the crash ledger must decide about a call to g.
func (ad *admission) mayNeedMark(g *grain, resent bool) bool {
	s := ad.shard
	watched := g.is(suspected) && s.suspects.watch(g)
	return g.kind.userCode && (watched || resent) && s.crashes.Active()
}

// markOperation asks the crash ledger about an operation, unless its handler has already run.
func (ad *admission) markOperation(g *grain, c *call, resent bool) crashes.Decision {
	s := ad.shard
	if c.finished || !ad.mayNeedMark(g, resent) || (c.idempotencyKey != "" && s.dedup.hasResult(g, c)) {
		return crashes.Decision{}
	}
	run, mayCrash := callRun(g, c.command)
	if !mayCrash {
		return crashes.Decision{}
	}
	return s.crashes.AdmitCall(run, resent)
}

// markSteps asks the crash ledger about the steps that run in one turn. They share one mark.
func (ad *admission) markSteps(steps []Step, resent bool) crashes.Decision {
	s := ad.shard
	if !s.crashes.Active() {
		return crashes.Decision{}
	}
	run, mayCrash := s.suspects.stepsRun(steps, resent)
	if !mayCrash {
		return crashes.Decision{}
	}
	return s.crashes.AdmitCall(run, resent)
}

// checkBlocks refuses the declared handlers and the tasks that an operator has blocked. Imports and the methods that
// every kind has, such as those that show and drop messages, always run, because operators repair grains with them.
func (ad *admission) checkBlocks(r *admissionRequest) (result admissionResult) {
	s := ad.shard
	switch r.at {
	case atTask:
		task := hangs.Handler{Kind: r.grain.kind.kind.Name(), Method: r.message.handler()}
		result.refusal = s.activation.refuseBlocked(task, r.grain.key)
	case atHandler:
		if s.turnArg.Ended == nil { // otherwise the handler has already run
			result.refusal = s.activation.refuseBlocked(handlerOf(r.handler), r.key)
		}
	case atOffShard:
		result.refusal = r.rerun.activation.refuseBlocked(handlerOf(r.handler), r.key)
	default:
	}
	return result
}

// refuseBlocked returns an error if an operator has blocked a handler on a grain. Any goroutine may call it.
func (a *activation) refuseBlocked(h hangs.Handler, key string) error {
	all := a.blocks.Current()
	if len(all) == 0 {
		return nil
	}
	return blocks.Refusal(all, h.Kind, record.Block{Kind: a.owner.rt.catalog.StoredName(h.Kind), Key: key, Method: h.Method})
}

// checkHangs moves code that has hung before off the shard, shortens its time limit, or refuses it; see
// internal/isolation/hangs. Tasks need no check, because they block neither a shard nor a grain.
func (ad *admission) checkHangs(r *admissionRequest) (result admissionResult) {
	s := ad.shard
	switch r.at {
	case atJoint:
		if s.rt.hangs.AnyContained() {
			result.refusal = errNoJoint
		}
	case atUserCode:
		if !s.rt.hangs.AnyContained() {
			break
		}
		s.watchdog.confine(false)
		if h := s.handlerOf(nil, r.grain, r.call); h.Background(s.turnArg.Message) && !r.call.finished {
			result.refusal = ad.confine(h, r.grain.key)
		}
	case atHandler:
		if r.handler.Slow { // its state is decoded and indexed on the shard
			result.refusal = ad.confine(handlerOf(r.handler), r.key)
		} else {
			s.watchdog.confine(false)
			result.refusal = s.rt.hangs.Admit(handlerOf(r.handler), r.key)
		}
		if s.turnArg.Ended != nil { // the handler has already run, so only the time limit applies
			result.refusal = nil
		}
	case atOffShard:
		run, hang := r.rerun.newRun(handlerOf(r.handler))
		result.refusal = s.rt.hangs.Enter(&r.rerun.Context, run, hang)
	default:
	}
	return result
}

// confine returns an error unless code that cannot leave the shard may run, and gives that code its time limit.
func (ad *admission) confine(h hangs.Handler, key string) error {
	confined, err := ad.shard.rt.hangs.Confine(h, key)
	ad.shard.watchdog.confine(confined)
	return err
}

// mayRunOutsideGrains reports whether background work may run the program's code where no crash is contained.
func (ad *admission) mayRunOutsideGrains() bool {
	s := ad.shard
	return !s.rt.mail.startsPaused.Load() && !s.crashes.AwaitsClaim()
}
