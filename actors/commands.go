package actors

import (
	"cmp"
	"math/rand/v2"
	"runtime/debug"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/actors/internal/session"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/codec"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/op"
	"github.com/quern-io/quern/internal/wire"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// This file runs batches of commands. The shard decodes, runs and encodes the commands of a batch
// in one turn, without allocating a call or protobuf messages for each command. Batches cover the
// common case: the shard is serving, the grain and the session are resident, and the operation's
// number or idempotency key is known to be new. All other commands are left to the caller, which
// submits them as single operations. Only the code for single operations handles loads, retries,
// guards and waits. Batches and single operations store the same results.

// methodMessages holds the request and reply messages of a method, which are reused for each
// command.
type methodMessages struct {
	method  *handles.Method
	kind    int                           // index of the kind; -1 if its commands cannot run in a batch
	named   interface{ GetKind() string } // the request, if it names the kind
	request *codec.Request
	reply   proto.Message
	blank   codec.Blank // resets reply
}

// keptReply is the capacity of the largest reply buffer that is reused for the next command.
const keptReply = 4 << 10

// reset clears the reply.
func (m *methodMessages) reset() {
	of, ok := m.reply.(*quernv1.GrainReply)
	if !ok || cap(of.GetReply()) > keptReply {
		m.blank.Reset()
		return
	}
	buffer := of.GetReply()[:0]
	m.blank.Reset()
	of.Reply = buffer
}

// methodCache holds a reusable request and reply for each method that has been looked up. A
// methodCache is not safe for concurrent use.
type methodCache struct{ methods []*methodMessages }

// This method returns the messages of a method.
func (w *methodCache) of(r *Runtime, m *handles.Method) *methodMessages {
	for _, known := range w.methods {
		if known.method == m {
			return known
		}
	}
	made := &methodMessages{method: m, kind: r.kindOf(m.Kind)}
	if made.kind >= 0 && (m.Many || r.kinds[made.kind].userCode || !r.runsTogether(made.kind)) {
		made.kind = -1
	}
	if request, reply := messagesOf(m.Procedure); reply == nil {
		made.kind = -1
	} else {
		made.request, made.reply, made.blank = codec.NewRequest(request), reply, codec.NewBlank(reply)
		if m.Kind == handles.KindGrain {
			made.named, _ = request.(interface{ GetKind() string })
		}
	}
	w.methods = append(w.methods, made)
	return made
}

// takeMethodCache returns a cache, which the caller must put back into r.methodCaches.
func (r *Runtime) takeMethodCache() *methodCache {
	if cache, ok := r.methodCaches.Get().(*methodCache); ok {
		return cache
	}
	return new(methodCache)
}

// runsTogether reports whether commands of a kind can run in a batch.
func (r *Runtime) runsTogether(kind int) bool { return r.kinds[kind].plain }

// messagesOf returns an empty request and reply for a procedure, or nils if the procedure is
// unknown.
func messagesOf(procedure string) (request, reply proto.Message) {
	service, method, _ := strings.Cut(strings.TrimPrefix(procedure, "/"), "/")
	d, err := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(service))
	of, ok := d.(protoreflect.ServiceDescriptor)
	if err != nil || !ok {
		return nil, nil
	}
	m := of.Methods().ByName(protoreflect.Name(method))
	if m == nil {
		return nil, nil
	}
	in, broken := protoregistry.GlobalTypes.FindMessageByName(m.Input().FullName())
	out, err := protoregistry.GlobalTypes.FindMessageByName(m.Output().FullName())
	if broken != nil || err != nil {
		return nil, nil
	}
	return in.New().Interface(), out.New().Interface()
}

// SubmitCommands submits a batch of commands to one shard; see
// [op.CommandSubmitter].
func (r *Runtime) SubmitCommands(b *op.Commands) {
	if err := r.checkShard(b.Origin.Shard); err != nil {
		b.Done.Completed(0, err)
		return
	}
	c := r.calls.get()
	c.commands, c.deadline, c.userCode = b, moment(b.Deadline), runsHandlers(b)
	c.draw(&r.activity)
	if mayHaveKeys(b) {
		cache := r.takeMethodCache()
		r.hashCommands(c, cache)
		r.methodCaches.Put(cache)
	}
	r.shards[b.Origin.Shard].submit(c, b.Done)
}

// runsHandlers reports whether some of the commands run user code.
func runsHandlers(b *op.Commands) bool {
	for _, m := range b.Methods {
		if m == handles.GrainWrite || m == handles.GrainRead {
			return true
		}
	}
	return false
}

// handleCommands runs the batch of a call.
func (s *shard) handleCommands(c *call) {
	if !s.runsCommands(c) {
		c.complete(nil)
		return
	}
	cache := s.rt.takeMethodCache()
	flags := s.commandsTurn(c, cache)
	s.rt.methodCaches.Put(cache)
	s.gate.answer(nil, flags, c, nil)
}

// runsCommands reports whether a batch can run now, and looks up the batch's session. If the batch
// cannot run, all its commands are left to the caller.
func (s *shard) runsCommands(c *call) bool {
	b := c.commands
	c.session, c.memo, c.client = b.Session, b.Memo, nil
	if !s.deadlinePassed(c) && s.free() && !s.gate.stalls() && (!b.Numbered() || s.sessions.findSession(c)) {
		return true
	}
	b.LeaveAll()
	return false
}

// commandsTurn runs the commands of a batch that do not have to wait. It returns the combined flags
// of all grains that those commands read or changed.
func (s *shard) commandsTurn(c *call, cache *methodCache) grainFlags {
	c.epoch, c.wrote = s.ownership.epoch(), true
	b := c.commands
	b.Origin.Epoch = c.epoch
	r := batchRun{call: c, commands: b, messages: cache, number: b.Session.Number, start: len(b.Replies), measured: -1}
	if c.began != 0 {
		r.measured = rand.IntN(len(b.Requests)) //nolint:gosec // no secret
	}
	s.turnArg.Identity, s.turnArg.Ended, s.turnArg.Info = kind.Identity{}, nil, b.Info
	if c.client != nil {
		s.turnArg.Identity.Of = c.session.ID
		r.window = &c.client.session().Default
		c.weight, c.bytes = c.client.weight(), c.client.session().Bytes()
	}
	for r.next < len(b.Requests) {
		s.commandsFrom(&r)
	}
	if r.kept {
		s.sessions.resultKept(c, c.weight, c.bytes)
		r.flags |= c.client.flags
	}
	s.counts.turns.Add(uint64(len(b.Requests) - len(b.Left)))
	return r.flags
}

// batchRun tracks the progress of a batch.
type batchRun struct {
	call     *call
	commands *op.Commands
	messages *methodCache
	window   *session.Window // the session's window; nil if the writes are not numbered
	number   uint64
	next     int // index of the next command
	start    int // length of the replies before the batch
	flags    grainFlags
	kept     bool   // the batch has added results to the session
	id       string // the idempotency key of the running command, or empty
	measured int    // index of the command whose key is sampled, or -1
}

func (r *batchRun) deferToCaller(index int) {
	r.commands.Replies = append(r.commands.Replies, noReply...)
	r.commands.Left = append(r.commands.Left, uint32(index))
}

func (r *batchRun) fail(index int, err error) {
	r.commands.Replies = append(r.commands.Replies, noReply...)
	failed := asFailure(err)
	r.call.pool.activity.fail(failed)
	r.commands.Failed = append(r.commands.Failed, op.CommandFailure{Place: index, Err: failed})
}

// batchReplies limits the total size of a batch's replies; the last reply may exceed the limit.
// Once the limit is reached, the remaining commands are left to the caller to submit as single
// operations, whose replies have their own limits.
const batchReplies = 256 << 10

// noReply is the encoding of an empty reply.
var noReply = func() []byte {
	b, at := wire.BeginReply(nil)
	return wire.End(b, at)
}()

// asFailure converts a handler's error to a *failure.Error, unless it already is one.
func asFailure(err error) *failure.Error {
	if e, ok := err.(*failure.Error); ok { //nolint:errorlint // handlers return it bare
		return e
	}
	return failure.Wrap(err, failure.HandlerFailed, "the handler failed: %v", err)
}

// commandsFrom runs commands until the batch ends or a handler panics. A panic fails only the
// command whose handler panicked. If a handler ends the goroutine, commandsFrom completes the call
// and does not return.
func (s *shard) commandsFrom(r *batchRun) {
	var (
		g    *grain // the grain whose handler is running
		last uint64 // see apply
	)
	defer func() {
		if g == nil {
			return
		}
		if g.kind.detaches && !s.turnArg.Outside.Ended(last) {
			_ = recover()
			panic(kind.Lost{}) //nolint:forbidigo // as in apply
		}
		reason := recover()
		s.undo(g)
		if err := s.panicked(g, r.call, reason, debug.Stack()); reason != nil {
			r.messages.of(s.rt, r.commands.Method(r.next)).reset() // the next command reuses the reply
			r.fail(r.next, err)
			r.next++
		}
	}()
	b := r.commands
	m := r.messages.of(s.rt, b.Methods[0])
	for ; r.next < len(b.Requests); r.next++ {
		if r.next > 0 && len(b.Methods) > 1 && b.Methods[r.next] != m.method {
			m = r.messages.of(s.rt, b.Methods[r.next])
		}
		number := uint64(0)
		if m.method.Write && r.window != nil {
			number = r.number
			r.number++
		}
		found := s.residentGrain(m, b.Requests[r.next])
		if found == nil || number != 0 && !r.window.Accepts(number) || len(b.Replies)-r.start > batchReplies {
			r.deferToCaller(r.next)
			continue
		}
		if id := m.request.IdempotencyKey(); id == "" {
			s.identifyByNumber(r, number)
		} else if !s.identifyByKey(r, found, id) {
			r.deferToCaller(r.next)
			continue
		}
		if r.next == r.measured {
			s.rt.activity.ran(found, r.call, m.method.Write)
		}
		before := found.size()
		g, r.call.method = found, m.method.Procedure
		g.begin()
		if g.kind.detaches {
			s.collections.begin(g, r.call)
			s.meter.begin(g, r.call)
			last = s.turnArg.Outside.Last()
			r.call.command, r.call.running = m.request.Message, commandItem{g, r.next, number}
		}
		s.turnArg.Enter(g.key)
		s.turnArg.ReadOnly = !m.method.Write
		changed, err := g.state.Apply(&s.turnArg, m.request.Message, m.reply)
		if err == nil && len(s.turnArg.Sent) > 0 {
			err = s.mail.refuseSend(g, nil)
		}
		s.meter.end(err)
		if err != nil {
			s.undo(g)
			changed = false
			_, missed := err.(kind.Rerun)                    //nolint:errorlint // handlers return it bare
			if _, slow := err.(kind.Slow); slow && !missed { //nolint:errorlint // as above
				err = errSlow
			} else if missed || err == errInboxUnread || err == kind.ErrMail { //nolint:errorlint // as above
				g = nil
				m.reset()
				r.deferToCaller(r.next)
				continue
			}
		}
		g = nil
		s.commandRan(r, m, found, number, changed, err, before)
	}
}

// commandRan encodes the result of a command, stores the result in the session, and finishes the
// command's turn.
func (s *shard) commandRan(r *batchRun, m *methodMessages, g *grain, number uint64, changed bool, err error, before int) {
	b := r.commands
	if err == nil {
		replies, at := wire.BeginReply(b.Replies)
		start := len(replies)
		if replies, err = codec.Append(replies, m.reply); err == nil {
			if number != 0 {
				r.window.KeepReply(number, replies[start:])
				r.kept = true
			} else if r.id != "" {
				_ = s.keepCommand(r, g, &record.Result{Reply: replies[start:]}) // only a refusal can fail to encode
			}
			b.Replies = wire.End(replies, at)
		} else {
			s.undo(g)
			changed, err = false, failure.Wrap(err, failure.HandlerFailed, "cannot encode the reply; the change was undone")
		}
	}
	if err != nil {
		if number != 0 && !isNoAnswer(err) {
			r.window.KeepRefusal(number, asFailure(err))
			r.kept = true
		} else if r.id != "" && !isNoAnswer(err) {
			err = cmp.Or(s.keepCommand(r, g, &record.Result{Refusal: asFailure(err)}), err)
		}
		r.fail(r.next, err)
	}
	m.reset()
	s.finishTurn(g, changed, before)
	r.flags |= g.flags
	if s.rt.gated && g.is(dirty) {
		r.call.items = append(r.call.items, commandItem{g, r.next, number})
	}
}

// free reports whether the shard can run a turn now.
func (s *shard) free() bool {
	return s.ownership.is(serving) && !s.gate.full() && s.waiting < s.rt.cfg.WaitLimit && !s.ownership.leaseExpired()
}

// isDue reports whether the state's due time has passed, in which case the state must expire before
// a command uses it.
func (g *grain) isDue(s *shard) bool {
	due := g.state.Due()
	return due != 0 && due <= s.now()
}

// decode decodes a request, and returns the index of the request's kind, and the request's key. The
// index is -1 if the command must run as an operation.
func (m *methodMessages) decode(r *Runtime, request []byte) (kindIndex int, key string) {
	if m.kind < 0 && m.named == nil {
		return -1, ""
	}
	key, plain := m.request.Decode(request)
	if !plain {
		return -1, ""
	}
	if m.named == nil {
		return m.kind, key
	}
	if index := r.kindOf(m.named.GetKind()); index >= 0 && r.runsTogether(index) {
		return index, key
	}
	return -1, ""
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

// commandItem is a command's change that is not durable yet.
type commandItem struct {
	grain  *grain
	index  int
	number uint64
}

// loseCommand fails the running command, whose outcome is unknown, and leaves the commands that
// have not run to the caller. Writes that have already run also fail with an unknown outcome, so
// the client retries them and gets their kept results. If those writes were left to the caller
// instead, the caller could get an error that wrongly says that the writes were not applied.
func (s *shard) loseCommand(c *call, why *failure.Error) error {
	b, lost := c.commands, c.running
	switch {
	case c.client != nil:
		s.sessions.resultKept(c, c.weight, c.bytes)
	case len(c.hashes) == 0:
		return why
	}
	deferred := make(map[uint32]bool, len(b.Left))
	for _, at := range b.Left {
		deferred[at] = true
	}
	b.Left, b.Failed, b.Replies = b.Left[:0], b.Failed[:0], b.Replies[:0]
	for index := range b.Requests {
		switch at := uint32(index); {
		case index == lost.index:
			b.Fail(index, why)
		case index < lost.index && b.Method(index).Write && !deferred[at]:
			b.Fail(index, errReplyLost)
		default:
			b.Left = append(b.Left, at)
		}
	}
	return nil
}

var errReplyLost = failure.New(failure.OutcomeUnknown, "the reply was lost when the handler of another call failed; retry the call to get the reply")

// takeBackCommands fails the commands that changed a grain whose change is rolled back. It removes
// those commands' results from the session, and adds the keys of the results to the given map.
func (s *shard) takeBackCommands(g *grain, c *call, err error, changed map[resultKey]bool) {
	for _, item := range c.items {
		if item.grain != g {
			continue
		}
		c.commands.Fail(item.index, asFailure(err))
		if item.number == 0 || c.client == nil || !c.client.session().IsOpen() {
			continue
		}
		weight := c.client.weight()
		c.client.session().Default.Forget(item.number)
		s.residents.charge(c.client.weight() - weight)
		changed[resultKey{c.client, false, item.number}] = true
	}
}
