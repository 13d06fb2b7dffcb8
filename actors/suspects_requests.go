package actors

import (
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/actors/internal/isolation/crashes"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/keyspace"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// Runtime.inspect decodes requests before they reach their shard, to hash them and to check their JSON. That runs the
// program's unmarshalers, which can crash the process like a handler. After losses, it leaves the decoding to the shard.
//
// A call is then hashed only when its result is stored or found, so that its handler is the first to decode it. A
// transaction needs its hash before its steps run, so its requests are decoded in a run of their own, off the shard.

// lateDecoding is the state of a call whose requests have yet to be decoded. It belongs to the shard.
type lateDecoding struct {
	runsIn *activation // the activation that has begun to decode a transaction's requests, or nil
	ended  bool        // the fields below are set
	steps  []Step      // the copies that were checked
	hash   kind.Hash
	err    error
}

// decodesLate reports whether the shard must decode the requests of an operation.
func (r *Runtime) decodesLate(op *Operation, steps []Step) bool {
	_, encoded := op.Command.(*quernv1.GrainCommand) // a handler may change a request that is a Go value
	if !r.crashes.Enabled || (steps == nil && !encoded) {
		return false
	}
	a := r.shards[keyspace.Shard(op.Key, uint32(len(r.shards)))].published.Load()
	suspect := a.crashes.SuspectsRequests(op.Info.IsResent())
	if steps != nil {
		return suspect && slices.ContainsFunc(steps, isCall)
	}
	return suspect || len(a.blocks.Current()) > 0 // a block must also stop the unmarshaler
}

// ensureHash sets the hash of a call that has an idempotency key, unless it has one.
func (sp *suspects) ensureHash(c *call) (err error) {
	if c.decoding == nil {
		return nil
	}
	r := sp.shard.rt
	op := Operation{Kind: r.kinds[c.kindIndex].kind.Name(), Key: c.key, Method: c.method, Command: c.command, IdempotencyKey: c.idempotencyKey, Info: c.info}
	defer r.recoverRequest(&op, &err)
	c.hash, _, err = r.hash(&op, c.kindIndex, nil)
	if err == nil {
		c.decoding = nil
	}
	return err
}

// decodeSteps reports whether the requests of a transaction have been checked and hashed. Otherwise it has queued or
// completed the call.
func (sp *suspects) decodeSteps(c *call) bool {
	switch d := c.decoding; {
	case d == nil:
		return true
	case d.err != nil:
		c.complete(d.err)
	case d.ended:
		c.hash = d.hash
		for i := range d.steps {
			c.steps[i].Invalid = d.steps[i].Invalid
		}
		c.decoding = nil
		return true
	case sp.shard.ownership.stopping(): // an unmarshaler may hang, and must not delay the handover
		c.complete(errStopping)
	case d.runsIn == sp.shard.activation:
		sp.await(c)
	default:
		sp.beginDecoding(c)
	}
	return false
}

// decodingRun describes the decoding of a transaction's requests.
func (sp *suspects) decodingRun(c *call) crashes.Run {
	first := &c.steps[slices.IndexFunc(c.steps, isCall)]
	// The run has the transaction's key, so that an operator's retry reaches this shard.
	run := crashes.Run{Kind: sp.shard.rt.kinds[first.KindIndex].kind.Name(), Key: c.key}
	run.Method = "an unmarshaler in a transaction with " + methodName("", first.Command)
	identifyRun(&run, c.steps...)
	run.Identify(run.ID, 1) // otherwise its success would clear the suspicion of the steps
	return run
}

// beginDecoding starts to decode the requests of a transaction, if the ledger allows that. It queues or completes the call.
func (sp *suspects) beginDecoding(c *call) {
	s := sp.shard
	if !s.admission.admitCall(&admissionRequest{at: atDecoding, call: c}) {
		return
	}
	run := sp.decodingRun(c)
	do := func(f func()) { f() }
	if s.crashes.Traces(run.Method) {
		do = s.crashes.NewTrace(run).Do
	}
	mark := s.crashes.Extend()
	s.crashes.End()

	// The goroutine gets copies, because the call may end before it.
	steps := slices.Clone(c.steps)
	for i := range steps {
		steps[i].Command = proto.Clone(steps[i].Command)
	}
	op := Operation{Kind: run.Kind, Key: c.key, Method: c.method, IdempotencyKey: c.idempotencyKey, Info: c.info}
	a, d, index := s.activation, c.decoding, c.kindIndex
	d.runsIn = a
	sp.await(c)
	go func() {
		result := lateDecoding{ended: true, steps: steps, err: failure.New(failure.HandlerFailed, "%s has not returned; nothing was done", run.Method)}
		defer a.post(func() {
			*d = result
			mark.End()
			sp.waiting.resume()
		})
		do(func() {
			defer s.rt.recoverRequest(&op, &result.err)
			result.hash, _, result.err = s.rt.decodeRequests(&op, index, steps)
		})
	}()
}
