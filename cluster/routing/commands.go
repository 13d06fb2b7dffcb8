package routing

import (
	"fmt"
	"slices"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/op"
	"github.com/quern-io/quern/internal/wire"
)

// Commands that arrive as a batch are forwarded as a batch. If the owner defers some of the
// commands, or cannot be reached at all, the commands go back to the caller. The caller then
// submits the commands as single operations, which can wait for an owner.

// forwardCommands sends a batch to the owner of the batch's shard. If the commands cannot be
// forwarded as a batch, forwardCommands does nothing and returns false.
func (r *Router) forwardCommands(c *op.Commands) bool {
	to := r.table.at(c.Origin.Shard)
	if to.peer == nil || c.Hops > 0 || c.Info != nil || c.Numbered() && c.Session.ID == "" {
		return false
	}
	l := to.peer.link.Load()
	if l == nil || !l.hello.GetBatches() {
		return false
	}
	t, ok := r.tasks.Get().(*task)
	if !ok {
		t = new(task)
	}
	t.kind, t.router, t.commands, t.shard, t.deadline, t.done = taskCommands, r, c, c.Origin.Shard, c.Deadline, c.Done
	l.mu.Lock()
	sent := l.encodeCommands(t)
	l.unlock()
	if !sent {
		*t = task{}
		r.tasks.Put(t)
		return false
	}
	l.signal()
	return true
}

// encodeCommands adds a batch to the next frame. It returns false if the link has ended or the
// batch does not fit into the owner's window or into a frame. l.mu must be held.
func (l *link) encodeCommands(t *task) bool {
	c, b := t.commands, &l.batch
	if l.ended || l.queue.first != nil || l.inFlight+len(c.Requests) > int(l.hello.GetWindow()) {
		return false
	}
	*b = wire.Batch{Shard: t.shard, TimeoutMS: l.timeout(t), Hops: c.Hops + 1, Methods: b.Methods[:0]}
	if s := &c.Session; s.ID != "" {
		b.Session = l.sessionNumber(t.shard, s.ID)
		b.Number, b.Settled, b.SettledOther = s.Number, s.Settled, s.SettledOther
	}
	for _, m := range c.Methods {
		b.Methods = append(b.Methods, l.methodNumber(m))
	}
	b.ID = l.assignID(t)
	before := len(l.operations)
	out, start := wire.AppendBatch(l.operations, b)
	for _, request := range c.Requests {
		var at int
		out, at = wire.BeginBatchRequest(out)
		out = wire.End(append(out, request...), at)
	}
	l.operations = wire.End(out, start)
	if l.limitFrame(t, before) != nil {
		return false
	}
	t.frame = l.framesSealed
	l.router.counts.forwarded.Add(len(c.Requests))
	if len(l.operations) >= frameBytes {
		l.seal()
	}
	return true
}

// operations returns the number of slots that the task occupies in the owner's window.
func (t *task) operations() int {
	if t.kind == taskCommands {
		return len(t.commands.Requests)
	}
	return 1
}

// Batch implements wire.ResponseVisitor.
func (l *link) Batch(encoded []byte) error {
	r := &l.batchReply
	if err := wire.ReadBatchReply(encoded, r); err != nil {
		return err
	}
	t := l.taskOf(r.ID)
	if t == nil || t.kind != taskCommands || len(r.Replies) != len(t.commands.Requests) {
		return fmt.Errorf("unexpected reply to batch %d with %d operations", r.ID, len(r.Replies))
	}
	l.releaseID(t)
	c := t.commands
	for _, reply := range r.Replies {
		var at int
		c.Replies, at = wire.BeginReply(c.Replies)
		c.Replies = wire.End(append(c.Replies, reply...), at)
	}
	c.Left = append(c.Left, r.Later...)
	for _, e := range r.Errors {
		if elsewhere(e.Err) {
			t.err = e.Err
			c.Left = append(c.Left, uint32(e.Part))
		} else {
			c.Failed = append(c.Failed, op.CommandFailure{Place: e.Part, Err: e.Err})
		}
	}
	slices.Sort(c.Left)
	t.origin = l.origins[t.shard]
	t.origin.Shard = t.shard
	l.answers.push(t)
	return nil
}

// elsewhere reports whether e means that the operation should be retried on another node.
func elsewhere(e *failure.Error) bool {
	return e.Reason == failure.NotOwner || e.Reason == failure.Moving || e.Reason == failure.Stopping
}

// commandsAnswered completes a batch with the owner's reply.
func (t *task) commandsAnswered() {
	if t.err != nil {
		t.router.learn(t.err.Owner)
	}
	t.commands.Origin = t.origin
	t.finish(t.origin.Epoch, nil)
}

// commandsLost returns a batch to the caller after the batch's link has failed. Writes that have no
// numbers and may have been applied are not returned, but fail. Only the client knows whether those
// writes have idempotency keys and can be repeated.
func (t *task) commandsLost() {
	c := t.commands
	c.MaybeApplied = t.maybeApplied
	c.LeaveAll()
	if t.maybeApplied && !c.Numbered() {
		c.Left = slices.DeleteFunc(c.Left, func(index uint32) bool {
			write := c.Method(int(index)).Write
			if write {
				c.Fail(int(index), t.errLost())
			}
			return write
		})
	}
	t.finish(0, nil)
}

// errLost returns the error for a write that was sent on a link that then failed.
func (t *task) errLost() *failure.Error {
	return failure.New(failure.OutcomeUnknown, "lost the connection to the owner of shard %d; the operation may have been applied", t.shard)
}
