package actors

import (
	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/actors/internal/telemetry"
	"github.com/quern-io/quern/internal/kind"
)

// admission is the part that decides whether a handler may run. Every driver asks admission.decide, which applies
// the checks in admission_checks.go. The part outlives activations, because the shard's Turn refers to it.
type admission struct{ part }

// admissionPoint is a place at which a driver asks for admission. A handler passes several of them, because the
// checks need different facts: overload sheds a call before its grain is loaded, while a block needs the name of
// the handler, which only the kind can resolve.
type admissionPoint uint8

// Each comment ends with the fields of admissionRequest that the point sets.
const (
	// atArrival: a call that may run user code has left the mailbox (call).
	atArrival admissionPoint = iota
	// atFastPath: a plain call, a command of a batch or a message that has just been delivered could run at once.
	// Unless it is admitted, it takes the ordinary path (grain, kindIndex).
	atFastPath
	// atDryRun: a waiting write could get a dry run, to find the entries that it needs (grain, resent).
	atDryRun
	// atOperation: the grain of an operation is loaded and free (grain, call, resent).
	atOperation
	// atInboxes: the shard could process messages and start tasks (no fields).
	atInboxes
	// atMessage: a message is the next of its inbox (grain, message, and call if one can wait).
	atMessage
	// atTask: an attempt of a task has a slot (grain, message, and call if one can wait).
	atTask
	// atDecoding: the requests of a transaction have yet to be decoded; see suspects_requests.go (call).
	atDecoding
	// atTransaction: a transaction has a turn in its home, and may ask for holds (call).
	atTransaction
	// atJoint: the shard could become part of a joint. A refusal makes the transaction use holds (no fields).
	atJoint
	// atJointGrain is like atJoint for one grain (kindIndex, and call if one can wait).
	atJointGrain
	// atBorrowed: a transaction with costly handlers has got the shards for which it has waited (call).
	atBorrowed
	// atSteps: the steps of a transaction, of a hold or of an import are about to run (call, steps).
	atSteps
	// atUserCode: shard.runHandler is about to call a user-defined kind (grain, call, command).
	atUserCode
	// atHandler: the kind is about to start a declared handler on the shard (handler, key).
	atHandler
	// atOffShard is like atHandler for a rerun. The handler's own goroutine asks, so a check must not touch
	// the shard's state (handler, key, rerun).
	atOffShard
	// atToken: a repeat or a read is about to record a later fencing token, for which no handler runs (no fields).
	atToken
)

// admissionRequest describes the code that a driver wants to run.
type admissionRequest struct {
	at        admissionPoint
	resent    bool // an earlier try may have crashed a node
	kindIndex int
	grain     *grain
	call      *call
	message   *message
	steps     []Step
	command   proto.Message
	handler   *telemetry.Series
	key       string
	rerun     *slowCall
}

// admissionResult tells a driver to run, to wait or to refuse. The zero value means run.
type admissionResult struct {
	// wait means that the handler may not run yet. If the request has a call, the check has queued that call for
	// another turn, and the driver must not touch it.
	wait bool
	// refusal is the reason why the handler may not run. kind.ErrContained refuses only a run on the shard.
	refusal error
	// permanent means that the handler is known to crash the process, so that a later try is refused too.
	permanent bool
}

func (r admissionResult) admitted() bool { return !r.wait && r.refusal == nil }

// decide decides whether a handler may run. The first check that objects gives the result.
//
// At atOperation, atMessage, atTask, atDecoding and atSteps, the turn may get a crash mark. The driver must end that mark with
// crashes.Ledger.End after the handler.
func (ad *admission) decide(r *admissionRequest) admissionResult {
	if result := ad.checkReadOnly(r); !result.admitted() {
		return result
	}
	if result := ad.checkOverload(r); !result.admitted() {
		return result
	}
	if result := ad.checkCrashes(r); !result.admitted() {
		return result
	}
	if result := ad.checkBlocks(r); !result.admitted() {
		return result
	}
	return ad.checkHangs(r)
}

// checksActive reports whether any check is in effect. Usually none is, and the hot paths skip admission.decide.
func (s *shard) checksActive() bool { return s.restricted || s.rt.overload.Active() }

// checksApply is like checksActive for one grain. Only read-only mode applies to the built-in kinds.
func (s *shard) checksApply(g *grain) bool {
	return s.checksActive() && (g.kind.userCode || s.errReadOnly != nil)
}

// update must be called between turns when the shard's blocks or the node's contained handlers have changed.
func (ad *admission) update() {
	s := ad.shard
	wasReadOnly := s.errReadOnly != nil
	s.errReadOnly = s.blocks.WriteRefusal()
	if wasReadOnly && s.errReadOnly == nil {
		s.timers.Again() // finds the messages that have waited
	}
	s.watchdog.confine(false)
	if len(s.blocks.Current()) > 0 || s.rt.hangs.AnyContained() {
		s.turnArg.Observer = ad
	} else {
		s.turnArg.Observer = &s.meter
	}
	ad.updateFlag()
}

// updateFlag recomputes shard.restricted. It must be called whenever the crash ledger may have become active.
func (ad *admission) updateFlag() {
	s := ad.shard
	s.restricted = ad.checksHandlers() || s.crashes.Active()
}

// admitsUnstored reports whether the messages of other shards may run before they are stored. They may not after a
// repeated loss, because a message that ends the process can be parked only if it is in the store.
func (ad *admission) admitsUnstored() bool { return !ad.shard.crashes.Wary() }

// checksHandlers reports whether handlers must ask at atHandler and atOffShard.
func (ad *admission) checksHandlers() bool { return ad.shard.turnArg.Observer == ad }

func (ad *admission) audit(a *audit) {
	s := ad.shard
	a.require("shard.restricted", s.restricted || (!s.crashes.Active() && s.errReadOnly == nil))
}

// admitCall reports whether the call of a request may go on. If not, the call has been queued or has failed.
func (ad *admission) admitCall(r *admissionRequest) bool {
	result := ad.decide(r)
	if result.refusal != nil {
		r.call.complete(result.refusal)
	}
	return result.admitted()
}

// admitArrival is admitCall at atArrival. Like admitFastPath, it keeps the request out of a hot function's frame.
func (ad *admission) admitArrival(c *call) bool {
	return ad.admitCall(&admissionRequest{at: atArrival, call: c})
}

// admitFastPath reports whether a handler may run on a path on which it cannot wait. No resent call takes such a path.
func (ad *admission) admitFastPath(g *grain, kindIndex int) bool {
	return ad.decide(&admissionRequest{at: atFastPath, grain: g, kindIndex: kindIndex}).admitted()
}

// admitInboxes reports whether the shard may process messages and start tasks.
func (ad *admission) admitInboxes() bool {
	return ad.decide(&admissionRequest{at: atInboxes}).admitted()
}

// Starting implements kind.Observer. It passes the handlers that will run on to the meter.
func (ad *admission) Starting(handler int) error {
	s := ad.shard
	err := ad.decide(&admissionRequest{at: atHandler, handler: s.meter.seriesOf(handler), key: s.turnArg.Key()}).refusal
	if err == nil || err == kind.ErrContained { //nolint:errorlint // checkHangs returns it bare
		_ = s.meter.Starting(handler) // never fails
	}
	return err
}
