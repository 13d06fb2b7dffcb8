package actors

import (
	"runtime/debug"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/codec"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/op"
)

// This file runs the commands of one part in a turn of their shard. It decodes, runs and encodes
// each command without allocating a call or protobuf messages. It covers the common case: the shard
// is serving, the grain and the session are resident, and the command's number or idempotency key
// is known to be new. All other commands are left to the caller, which submits them as single
// operations. Only the code for single operations handles loads, retries, guards and waits. Batches
// and single operations store the same results.

// commandRunner is the working memory of a goroutine that runs commands. A runner whose handler
// does not return is never used again.
type commandRunner struct {
	messages methodCache
	last     *methodMessages // the messages of the latest command
	// call stands for the running part in shard.current if the part has no call of its own.
	call *call

	part     *commandPart
	next     int        // the position of the running command in commandBatch.places
	grain    *grain     // the grain whose handler is running, or nil
	handlers uint64     // the result of Outside.Last before that handler; see shard.apply
	flags    grainFlags // the flags of all grains that the part has read or changed
	turns    uint64     // the number of commands that have run and have not been counted yet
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
	if cr, ok := r.commandRunners.Get().(*commandRunner); ok {
		return cr
	}
	cr := &commandRunner{call: r.calls.get()}
	cr.call.runner, cr.call.parts = cr, append(cr.call.parts, nil)
	return cr
}

// putRunner recycles a runner, and counts its turns. The counts of the shards are reported only as a
// sum, so any shard will do.
func (s *shard) putRunner(r *commandRunner) {
	s.counts.turns.Add(r.turns)
	r.part, r.call.parts[0], r.turns = nil, nil, 0
	s.rt.commandRunners.Put(r)
}

// handleCommands handles the call of a part that has come through the mailbox.
func (s *shard) handleCommands(c *call) {
	p := c.parts[0]
	switch {
	case p.activation == s.activation: // see commandPart.prove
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

// free reports whether the shard can run a turn now.
func (s *shard) free() bool {
	return s.ownership.is(serving) && !s.gate.full() && s.waiting < s.rt.cfg.WaitLimit && !s.ownership.leaseExpired()
}

// turn runs the commands of a part that do not have to wait. It returns the combined flags of all
// grains that those commands read or changed. s.current must be a call whose runner is r.
func (r *commandRunner) turn(s *shard, p *commandPart) grainFlags {
	r.part, r.next, r.flags = p, int(p.from), 0
	s.turnArg.Ended, s.turnArg.Info = nil, p.batch.info
	for r.next < int(p.to) {
		r.commands(s)
	}
	return r.flags
}

// commands runs commands until the part ends or a handler panics. A panic fails only the command
// whose handler panicked. If a handler ends the goroutine, commands does not return.
func (r *commandRunner) commands(s *shard) {
	returned := false
	defer func() {
		if !returned && r.grain != nil {
			r.handlerFailed(s, recover())
		}
	}()
	for b := r.part.batch; r.next < int(r.part.to); r.next++ {
		if place := b.places[r.next]; !r.command(s, b, place) {
			b.leave(place)
		}
	}
	returned = true
}

// command runs one command and stores its result. It returns false, and changes nothing, if the
// command must run as a single operation.
func (r *commandRunner) command(s *shard, b *commandBatch, place uint32) bool {
	cmd, m := &b.list[place], r.last
	if m == nil || m.method != cmd.Method {
		m = r.messages.of(s.rt, cmd.Method)
		r.last = m
	}
	g := s.residentGrain(m, cmd.Request)
	if g == nil || b.replyBytes.Load() > batchReplies {
		return false
	}
	var client *grain
	id := m.request.IdempotencyKey()
	switch {
	case id != "":
		if id = s.identifyByKey(b, place, g, id); id == "" {
			return false
		}
		if s.turnArg.Info = b.info; g.kind.detaches {
			s.turnArg.Info = b.info.Observable()
		}
	case cmd.Session != nil:
		if client = s.sessions.findForCommand(cmd); client == nil {
			r.leaveRest() // so that a later read does not overtake the first write of every session
			return false
		}
		if !client.session().Default.Accepts(cmd.Number) {
			return false
		}
		s.turnArg.Identity = kind.Identity{Of: cmd.Session.ID, Number: cmd.Number << 1}
	default:
		s.turnArg.Identity = kind.Identity{}
	}
	if r.next == b.measured {
		s.rt.activity.ran(g, b.represents*float64(len(b.places)), m.method.Write)
	}
	before := g.size()
	changed, err := r.apply(s, g, m)
	if err == nil {
		if cmd.Reply, err = codec.Append(cmd.Reply, m.reply); err != nil {
			err = failure.Wrap(err, failure.HandlerFailed, "cannot encode the reply; the change was undone")
		}
	}
	m.reset()
	if err != nil {
		s.undo(g)
		if needsOperation(err) {
			return false
		}
		changed = false
		b.fail(cmd, err)
	}
	r.keepResult(s, place, g, client, id)
	s.finishTurn(g, changed, before)
	if s.rt.gated && g.is(dirty) {
		b.changes[place] = commandChange{g, client}
	}
	cmd.Node, cmd.Epoch = s.rt.cfg.Node, s.ownership.epoch()
	r.flags |= g.flags
	if len(cmd.Reply) > uncountedReply {
		b.replyBytes.Add(int64(len(cmd.Reply)))
	}
	r.turns++
	return true
}

// keepResult stores the result of a command on g, so that a repeat gets the same result. The result
// goes into the session in the argument client if that is not nil, and otherwise under the
// idempotency key id if that is not empty.
func (r *commandRunner) keepResult(s *shard, place uint32, g, client *grain, id string) {
	b := r.part.batch
	switch cmd := &b.list[place]; {
	case cmd.Err != nil && isNoAnswer(cmd.Err):
	case client != nil:
		s.sessions.keepCommand(client, cmd)
		r.flags |= client.flags
	case id != "":
		result := record.Result{Reply: cmd.Reply, Refusal: cmd.Err, Hash: b.hashes[place], User: s.turnArg.Info.Owner()}
		if err := s.dedup.keepNew(g, id, &result); err != nil { // only a refusal can fail to encode
			b.fail(cmd, err)
		}
	}
}

// leaveRest leaves the commands after the running one to the caller, and makes the running one the
// last of the turn.
func (r *commandRunner) leaveRest() {
	r.part.leaveFrom(r.next + 1)
	r.next = int(r.part.to) - 1
}

// apply runs the handler of the decoded request. If it returns an error, the caller must undo the
// turn.
func (r *commandRunner) apply(s *shard, g *grain, m *methodMessages) (changed bool, err error) {
	g.begin()
	if g.kind.detaches {
		s.collections.begin(g, s.current)
		s.meter.begin(g, s.current)
		r.handlers = s.turnArg.Outside.Last()
		s.current.command = m.request.Message // names the method in the watchdog's messages
	}
	s.turnArg.Enter(g.key)
	s.turnArg.ReadOnly = !m.method.Write
	r.grain = g
	changed, err = g.state.Apply(&s.turnArg, m.request.Message, m.reply)
	r.grain = nil
	if err == nil && len(s.turnArg.Sent) > 0 {
		s.needsFlush = true
		err = s.mail.refuseSend(g, nil)
	}
	s.meter.end(err)
	return changed, err
}

// needsOperation reports whether the error of a handler means that the command has to wait, which
// only a single operation can do.
func needsOperation(err error) bool {
	switch err.(type) { //nolint:errorlint // handlers return it bare
	case kind.Rerun, *Parked:
		return true
	default:
		return err == errInboxUnread || err == kind.ErrMail //nolint:errorlint // as above
	}
}

// handlerFailed undoes and fails the running command, whose handler has panicked. The argument
// reason is nil if the handler has ended the goroutine instead.
func (r *commandRunner) handlerFailed(s *shard, reason any) {
	g := r.grain
	if g.kind.detaches && !s.turnArg.Outside.Ended(r.handlers) {
		panic(kind.Lost{}) //nolint:forbidigo // as in shard.apply
	}
	r.grain = nil
	s.undo(g)
	r.last.reset()
	c := s.current
	c.method, c.command = r.last.method.Procedure, r.last.request.Message
	err := s.panicked(g, c, reason, debug.Stack())
	if reason == nil {
		s.current = nil
		s.abandonCommands(c, err)
		return
	}
	b := r.part.batch
	b.fail(&b.list[b.places[r.next]], err)
	r.next++
}

// abandonCommands ends the turn of a part whose handler will not return to it. The running command
// fails with err, and the later commands are left to the caller. The earlier commands keep their
// results, which pass the gate as usual.
func (s *shard) abandonCommands(c *call, err error) {
	r, b := c.runner, c.parts[0].batch
	b.fail(&b.list[b.places[r.next]], err)
	r.leaveRest()
	s.counts.turns.Add(r.turns)
	c.runner, c.wrote, s.needsFlush = nil, true, true
	s.gate.answer(nil, r.flags, c, nil)
}

// asFailure converts a handler's error to a *failure.Error, unless it already is one.
func asFailure(err error) *failure.Error {
	if e, ok := err.(*failure.Error); ok { //nolint:errorlint // handlers return it bare
		return e
	}
	return failure.Wrap(err, failure.HandlerFailed, "the handler failed: %v", err)
}

// isDue reports whether the state's due time has passed, in which case the state must expire before
// a command uses it.
func (g *grain) isDue(s *shard) bool {
	due := g.state.Due()
	return due != 0 && due <= s.now()
}

// residentGrain decodes a request and returns its grain. It returns nil if the grain is
// not resident, or if the command must run as an operation.
func (s *shard) residentGrain(m *methodMessages, request []byte) *grain {
	index, key := m.decode(s.rt, request)
	if index < 0 {
		return nil
	}
	g := s.residents.lookup(index, key)
	if g == nil || g.is(loading|quarantined) || g.is(busy) && m.method.Write || g.isDue(s) {
		return nil
	}
	if g.is(keeps) && s.gate.full() { // each command can add megabytes to the commit
		return nil
	}
	if !g.is(touched) { // avoid a needless write, which would invalidate the cache line on other processors
		g.set(touched)
	}
	return g
}

// commandChange records that a command has read or changed a state that is not durable yet. The
// field client is the session that keeps the command's result, or nil.
type commandChange struct{ grain, client *grain }

// takeBackCommands fails the commands that used a grain whose change is rolled back. It removes
// those commands' results from their sessions, and adds the keys of the results to the given map.
func (s *shard) takeBackCommands(g *grain, c *call, err error, changed map[resultKey]bool) {
	for _, p := range c.parts {
		b := p.batch
		for _, place := range p.places() {
			if b.changes[place].grain != g {
				continue
			}
			cmd, client := &b.list[place], b.changes[place].client
			kept := cmd.Err == nil || !isNoAnswer(cmd.Err)
			b.fail(cmd, err)
			if kept && client != nil && client.session().IsOpen() {
				s.sessions.forgetCommand(client, cmd)
				changed[resultKey{client, false, cmd.Number}] = true
			}
		}
	}
}

// fail makes err the result of a command.
func (b *commandBatch) fail(cmd *op.Command, err error) {
	if _, slow := err.(kind.Slow); slow { //nolint:errorlint // handlers return it bare
		err = errSlow
	}
	cmd.Reply, cmd.Err = cmd.Reply[:0], asFailure(err)
	b.rt.activity.fail(cmd.Err)
}
