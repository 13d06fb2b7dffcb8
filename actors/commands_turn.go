package actors

import (
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/wire/op"
)

// This file runs the commands of one slice in a turn of their shard. It runs each command from
// the bytes of its request to the bytes of its reply, without a call. The commands that acceptCommand
// rejects are left to the caller, which submits them as single operations.

// commandRunner is the working memory of a goroutine that runs commands. A runner whose handler
// does not return is never used again.
type commandRunner struct {
	procedures []*procedure
	// call stands for the running slice in shard.current if the slice has no call of its own.
	call *call

	slice *commandSlice
	next  int        // the position of the running command in commandBatch.places
	flags grainFlags // the flags of all grains that the slice has read or changed
	turns uint64     // the number of commands that have run and have not been counted yet

	// The latest command that was admitted, with its resolved form, this runner's method and its grain.
	cmd    *op.Command
	bound  *boundCall
	method *boundMethod
	grain  *grain
}

const (
	// batchReplies limits the total size of a batch's replies; the commands that are running may
	// exceed the limit. Once the limit is reached, the remaining commands are left to the caller to
	// submit as single operations, whose replies have their own limits.
	batchReplies = 256 << 10
	// Replies up to the size uncountedReply are not counted, which saves an atomic operation. Even
	// in the largest batch, they add up to no more than batchReplies.
	uncountedReply = 256
)

// takeRunner returns a runner, which the caller gives back with putRunner.
func (r *Runtime) takeRunner() *commandRunner {
	if cr, ok := r.pools.runners.Get().(*commandRunner); ok {
		return cr
	}
	cr := &commandRunner{call: r.pools.calls.get()}
	cr.call.runner, cr.call.slices = cr, append(cr.call.slices, nil)
	return cr
}

// putRunner recycles a runner, and counts its turns. The counts of the shards are reported only as a
// sum, so any shard will do.
func (s *shard) putRunner(r *commandRunner) {
	s.counts.turns.Add(r.turns)
	s.rt.mail.calls.note()
	r.slice, r.call.slices[0] = nil, nil
	r.cmd = nil
	r.bound = nil
	r.grain = nil
	r.turns = 0
	s.rt.pools.runners.Put(r)
}

// handleCommands handles the call of a slice that has come through the mailbox.
func (s *shard) handleCommands(c *call) {
	p := c.slices[0]
	switch {
	case p.activation == s.activation: // see commandSlice.prove
		s.ownership.reply(c, nil)
	case p.activation != nil:
		s.counts.withheld.Add(1)
		c.complete(errLeaseExpired)
	case s.deadlinePassed(c) || !s.free():
		p.leaveFrom(int(p.from))
		c.complete(nil)
	default:
		r := s.rt.takeRunner()
		c.runner = r
		flags := r.turn(s, p)
		c.runner = nil
		s.putRunner(r)
		s.gate.answer(nil, flags, c, nil)
	}
}

// free reports whether the shard can run the commands of a slice now.
func (s *shard) free() bool {
	return s.ownership.is(serving) && !s.gate.full() && s.waiting.len() < s.rt.cfg.WaitLimit && !s.ownership.leaseExpired()
}

// turn runs the commands of a slice that do not have to wait. It returns the combined flags of all
// grains that those commands read or changed. s.current must be a call whose runner is r.
func (r *commandRunner) turn(s *shard, p *commandSlice) grainFlags {
	r.slice = p
	r.next = int(p.from)
	r.flags = 0
	s.turnArg.Ended = nil
	for b := p.batch; r.next < int(p.to); r.next++ {
		if place := b.places[r.next]; !r.command(s, b, place) {
			b.leave(place)
		}
	}
	return r.flags
}

// command runs one command and stores its result. It returns false, and changes nothing, if the
// command must run as a single operation.
func (r *commandRunner) command(s *shard, b *commandBatch, place uint32) bool {
	cmd, c := &b.list[place], &b.calls[r.next]
	g, client, id := r.acceptCommand(s, cmd, c)
	if g == nil {
		return false
	}
	r.method = c.method
	if c.method.of.runner != r { // the slice has come through the mailbox
		r.method = r.procedure(s.rt, cmd.Method).find(c.method.names, c.method.options)
	}
	if r.next == b.measured {
		s.rt.activity.ran(g, b.represents*float64(len(b.places)), cmd.Method.Write)
	}
	before := g.size()
	r.cmd = cmd
	r.bound = c
	r.grain = g
	changed, err := s.runHandler(g, s.current, nil, nil)
	if err != nil {
		if needsOperation(err) {
			if cmd.Method.Write && g.is(hasCollections) {
				r.leaveRest() // so that the slice's later writes do not overtake one that has missed an entry
			}
			return false
		}
		changed = false
		failCommand(cmd, err)
	}
	switch { // keep the result, so that a repeat gets the same one
	case cmd.Err != nil && isNoAnswer(cmd.Err) && (client == nil || cmd.Err != errSlow): // see sessions.refuseAsSlow
	case client != nil && needsNoResult(err, r.method.repeatable && !changed && !s.effects.writes()):
		client = nil
	case client != nil:
		s.sessions.keep(client, &client.session().Default, cmd.Number, cmd.Reply, cmd.Err)
		r.flags |= client.flags
	case id != "" && !cmd.Err.NotNow():
		r.keepKeyed(s, g, id)
	}
	if len(s.turnArg.Sent) > 0 {
		s.needsFlush = true
	}
	s.effects.apply(s, g, changed, before)
	if s.rt.durable && g.is(dirty) {
		b.changes[place] = commandChange{g, client}
	}
	cmd.Node, cmd.Epoch = s.rt.cfg.Node, s.ownership.epoch()
	r.flags |= g.flags
	if s.rt.traces(cmd.Info) {
		s.meter.traceCommand(r.slice, cmd, r.flags)
	}
	if len(cmd.Reply) > uncountedReply {
		b.replyBytes.Add(int64(len(cmd.Reply)))
	}
	r.turns++
	return true
}

// keepKeyed stores the result of the running command in g, under its idempotency key.
func (r *commandRunner) keepKeyed(s *shard, g *grain, id string) {
	result := record.Result{Reply: r.cmd.Reply, Refusal: r.cmd.Err, Hash: r.bound.hash.Stored(), User: s.turnArg.Info.Owner()}
	if version := r.method.replyVersion; version > 1 {
		result.Reply = append(kind.AppendVersion(nil, version), result.Reply...)
	}
	if err := s.dedup.keepNew(g, id, &result); err != nil { // only a refusal can fail to encode
		failCommand(r.cmd, err)
	}
}

// leaveRest leaves the commands after the running one to the caller, and makes the running one the
// last of the turn.
func (r *commandRunner) leaveRest() {
	r.slice.leaveFrom(r.next + 1)
	r.next = int(r.slice.to) - 1
}

// needsOperation reports whether the error of a handler means that the command has to wait, which
// only a single operation can do.
func needsOperation(err error) bool {
	switch stopOf(err) {
	case parks, runsQuery, lacksEntry, lacksInbox, needsSingle:
		return true
	case runsSlow: // the command fails with SLOW
	case hasResult, lacksRoom: // only a message lacks room
	}
	return false
}

// abandonCommands ends the turn of a slice whose handler will not return to it. The running command
// fails with err, and the later commands are left to the caller. The earlier commands keep their
// results, which pass the gate as usual.
func (s *shard) abandonCommands(c *call, err error) {
	r, b := c.runner, c.slices[0].batch
	failCommand(&b.list[b.places[r.next]], err)
	r.leaveRest()
	s.counts.turns.Add(r.turns)
	c.runner = nil
	c.wrote = true
	s.needsFlush = true
	s.gate.answer(nil, r.flags, c, nil)
}

// asFailure converts a handler's error to a *failure.Error, unless it already is one.
func asFailure(err error) *failure.Error {
	if e, ok := err.(*failure.Error); ok {
		return e
	}
	return failure.Wrap(err, failure.HandlerFailed, "the handler failed: %v", err)
}

// commandChange records that a command has read or changed a state that is not durable yet. The
// field client is the session that keeps the command's result, or nil.
type commandChange struct{ grain, client *grain }

// failCommand makes err the result of a command.
func failCommand(cmd *op.Command, err error) {
	if stopOf(err) == runsSlow {
		err = errSlow
	}
	cmd.Reply, cmd.Err = cmd.Reply[:0], asFailure(err)
}
