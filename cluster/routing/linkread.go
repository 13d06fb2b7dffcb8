package routing

import (
	"fmt"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// read receives the node's replies and completes their tasks.
func (l *link) read() error {
	for {
		b, err := l.frames.Recv()
		if err != nil {
			return err
		}
		l.lastReceived.Store(time.Now().UnixNano())
		l.mu.Lock()
		err = wire.ReadResponse(b, l)
		l.sendQueued()
		more := len(l.operations) > 0
		l.unlock()
		if more {
			l.signal()
		}
		for t := l.answers.pop(); t != nil; t = l.answers.pop() {
			t.handleAnswer()
		}
		l.finishCommands()
		if err != nil {
			return fmt.Errorf("routing: invalid frame from node: %w", err)
		}
	}
}

// sendQueued moves queued tasks into the next frame while the owner's window has room. l.mu must
// be held.
func (l *link) sendQueued() {
	for l.queue.first != nil && l.inFlight < int(l.hello.GetWindow()) {
		t := l.queue.pop()
		var refused *failure.Error
		switch {
		case t.canceled():
			refused = errCanceled
		case t.expired(l.now()):
			refused = failure.New(failure.DeadlineExceeded, "deadline exceeded before the operation started")
		default:
			refused = l.encode(t)
		}
		if refused != nil {
			t.err, t.origin = t.localError(refused), l.origins[t.shard]
			l.answers.push(t)
		}
	}
}

// Hello implements wire.ResponseVisitor. It does nothing, because peer.open has already read the
// first hello.
func (*link) Hello(*quernv1.StreamHello) error { return nil }

// Origin implements wire.ResponseVisitor.
func (l *link) Origin(shard uint32, epoch uint64, node []byte) error {
	if int(shard) >= len(l.origins) {
		return fmt.Errorf("shard %d does not exist", shard)
	}
	o := &l.origins[shard]
	o.Shard, o.Epoch = shard, epoch
	if o.Node != string(node) {
		o.Node = string(node)
	}
	return nil
}

// Session implements wire.ResponseVisitor.
func (l *link) Session(shard uint32, id []byte, closed bool, err *failure.Error) error {
	if int(shard) >= len(l.origins) {
		return fmt.Errorf("shard %d does not exist", shard)
	}
	var t *task
	if closed {
		t = first(l.closes, sessionKey{shard, string(id)})
	} else {
		t = first(l.opens, shard)
	}
	if t == nil {
		return nil // no task is waiting for this reply
	}
	l.inFlight--
	t.err, t.origin = err, l.origins[shard]
	if err == nil && !closed {
		t.session = string(id)
	}
	l.answers.push(t)
	return nil
}

// first removes and returns the first task of the list for key. It deletes the list once the list
// is empty.
func first[K comparable](lists map[K]*taskList, key K) *task {
	list := lists[key]
	if list == nil {
		return nil
	}
	t := list.pop()
	if list.first == nil {
		delete(lists, key)
	}
	return t
}

// noReply is the encoding of an empty reply message. The slice is not nil, because nil means that
// there is no reply.
var noReply = []byte{}

// Reply implements wire.ResponseVisitor.
func (l *link) Reply(id uint64, _ uint32, reply []byte, err *failure.Error) error {
	t := l.taskOf(id)
	if t == nil {
		return fmt.Errorf("unexpected reply to operation %d", id)
	}
	l.releaseID(t)
	if reply == nil {
		reply = noReply
	}
	if err != nil && t.op.Method == handles.GrainPoll && !l.hello.GetPolls() {
		err = wire.NoPolls(l.hello.GetNode())
	}
	t.reply, t.err, t.origin = reply, err, l.origins[t.shard]
	t.origin.Shard = t.shard
	l.answers.push(t)
	return nil
}

// Personal implements wire.PersonalVisitor.
func (l *link) Personal(id uint64) {
	if t := l.taskOf(id); t != nil {
		t.op.Info.Observe()
	}
}

// taskOf returns the task with the given ID, or nil.
func (l *link) taskOf(id uint64) *task {
	if id == 0 || id > uint64(len(l.tasks)) {
		return nil
	}
	return l.tasks[id-1]
}

// Pong implements wire.ResponseVisitor. It does nothing, because any frame shows that the node is
// alive.
func (*link) Pong(uint64) error { return nil }

// returnTasks retries or fails the link's remaining tasks and commands. The link's goroutines must
// have exited.
func (l *link) returnTasks() {
	l.mu.Lock()
	l.ended = true
	var all []*task
	written := func(t *task) {
		if t.frame < l.framesSent {
			t.maybeApplied = true
		}
		all = append(all, t)
	}
	for _, t := range l.tasks {
		if t != nil {
			written(t)
			t.id = 0
		}
	}
	for _, list := range l.opens {
		for t := list.pop(); t != nil; t = list.pop() {
			written(t)
		}
	}
	for _, list := range l.closes {
		for t := list.pop(); t != nil; t = list.pop() {
			written(t)
		}
	}
	for t := l.queue.pop(); t != nil; t = l.queue.pop() {
		all = append(all, t)
	}
	batches, sent := l.batches.all, l.framesSent
	l.tasks, l.free, l.cancelable, l.batches = nil, nil, nil, linkBatches{}
	l.mu.Unlock()
	for _, b := range batches {
		b.lose(b.frame < sent)
	}
	for _, t := range all {
		l.router.handleLost(t)
	}
}

// handleLost retries a task whose link has failed, or fails the task with OUTCOME_UNKNOWN if a
// retry is unsafe.
func (r *Router) handleLost(t *task) {
	switch {
	case t.abandoned:
	case t.maybeApplied && !t.repeatable():
		t.finish(0, errLost(t.shard))
	case t.hops > 0:
		r.requeueOrReject(t)
	default:
		if t.maybeApplied {
			r.counts.repeated.Inc()
		}
		if t.outsideWindow() { // only operations that may wait for a lock get more time, so that other operations are not retried forever
			t.renewRetryTime(time.Now())
		}
		r.requeue(t)
	}
}
