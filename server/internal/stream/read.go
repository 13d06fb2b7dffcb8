package stream

import (
	"errors"
	"net/http"
	"runtime"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/security/access"
	"github.com/quern-io/quern/internal/wire"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// Method implements wire.RequestVisitor.
func (s *stream) Method(ref uint32, procedure string) error {
	if ref == 0 || ref > streamMethods {
		return failure.New(failure.InvalidField, "invalid method reference %d: must be 1 to %d", ref, streamMethods)
	}
	for len(s.methods) <= int(ref) {
		s.methods = append(s.methods, nil)
	}
	// An unknown method is not an error here. The operations that use the method fail instead.
	m := s.service.cfg.Methods[procedure]
	s.methods[ref] = m
	s.mayWait = s.mayWait || (m != nil && (m.method.Waits || m.method.Kind == invoke.KindKey))
	s.checksCommands = s.checksCommands || (m != nil && m.audit != nil)
	return nil
}

// Session implements wire.RequestVisitor.
func (s *stream) Session(in *quernv1.StreamSession) error {
	shard, ref := in.GetShard(), in.GetRef()
	id, closing := in.GetId(), in.GetClose()
	if shard >= s.service.backend.Shards() {
		return failure.New(failure.InvalidField, "shard %d does not exist", shard)
	}
	if len(id) != 0 && len(id) != sessionIDBytes {
		return failure.New(failure.InvalidField, "invalid session ID: %d bytes, want %d", len(id), sessionIDBytes)
	}
	if ref != 0 && !closing {
		return s.refSession(in)
	}
	name, present := string(id), &s.shardState(shard).session
	if !closing {
		s.service.sessions.release(*present)
		*present = nil
		if name != "" {
			*present = s.service.sessions.take(in)
		}
		return nil
	}
	if name == "" && *present != nil {
		name = (*present).ID
	}
	if ref == 0 {
		s.service.sessions.release(*present)
		*present = nil
	}
	if refused := s.begin(0); refused != nil {
		return refused
	}
	if refused := s.check(access.Known, nil); refused != nil {
		s.sessionDone(shard, name, true, refused)
		return nil
	}
	closeSession := s.service.backend.CloseSession
	if s.betweenNodes() {
		closeSession = s.service.cfg.Peer.CloseSessionHere
	}
	closeSession(shard, name, func(_ uint64, err error) { s.sessionDone(shard, name, true, err) })
	return nil
}

// Open implements wire.RequestVisitor.
func (s *stream) Open(shard uint32) error {
	if shard >= s.service.backend.Shards() {
		return failure.New(failure.InvalidField, "shard %d does not exist", shard)
	}
	if refused := s.begin(0); refused != nil {
		return refused
	}
	if s.who != nil {
		s.opening = append(s.opening, shard)
		return nil
	}
	s.openSession(shard)
	return nil
}

// openSession opens a session, unless the client has exceeded its rate limit.
func (s *stream) openSession(shard uint32) {
	if s.opens == nil || s.now.Sub(s.opensFrom) > time.Minute {
		s.opens, s.opensFrom = new(atomic.Int64), s.now
	}
	open, limit := s.service.backend.OpenSession, uint32(streamOpens)
	if s.betweenNodes() {
		open, limit = s.service.cfg.Peer.OpenSessionHere, peerOpens
	}
	opens := s.opens
	if opens.Load() >= int64(limit*s.service.backend.Shards()) {
		s.refused++
		s.sessionDone(shard, "", false, errManySessions)
		return
	}
	opens.Add(1)
	open(shard, func(id string, _ uint64, err error) {
		if e, ok := errors.AsType[*failure.Error](err); ok && e.Reason.HTTP() == http.StatusServiceUnavailable {
			opens.Add(-1) // or the client's retries would lock it out after the repair
		}
		s.sessionDone(shard, id, false, err)
	})
}

// yield lets other goroutines run from time to time. The argument is the number of operations
// processed since the last call.
func (s *stream) yield(operations int) {
	s.unyielded += operations
	if s.unyielded < streamBurst {
		return
	}
	s.unyielded = 0
	now := time.Now()
	if s.service.streams.Load() == 1 && now.Sub(s.turn) <= streamTurn {
		return
	}
	s.flushEarly(now, streamCork)
	runtime.Gosched()
	s.turn = time.Now()
}

// yieldAfter adds the time spent on a frame to s.worked, and yields once the total reaches
// streamTurn. Most streams block after a frame anyway to wait for the next frame, but a client
// that sends continuously must not monopolize the processor.
func (s *stream) yieldAfter(after time.Duration) {
	s.worked += after
	if s.worked < streamTurn {
		return
	}
	if s.queued.Load() {
		if s.worked < queuedTurn {
			return
		}
		s.queued.Store(false)
	}
	runtime.Gosched()
	s.worked = 0
	s.unyielded = 0
	s.turn = time.Now()
}

// errManySessions is returned if a stream exceeds its rate limit for opening sessions.
var errManySessions = failure.New(failure.Overloaded, "too many sessions requested on this stream; a client needs only one per shard").After(10 * time.Second)

// errEnded stops the processing of a frame after its stream has ended.
var errEnded = errors.New("server: the stream has ended")

func (s *stream) sessionDone(shard uint32, id string, closed bool, err error) {
	var e *failure.Error
	if err != nil {
		e = s.failure(err)
	}
	s.mu.Lock()
	s.out.sessions = wire.AppendSessionAnswer(s.out.sessions, shard, id, closed, e)
	s.answered(0)
}

// Ping implements wire.RequestVisitor.
func (s *stream) Ping(n uint64) error {
	s.mu.Lock()
	s.out.last = wire.AppendPong(s.out.last[:0], n)
	s.mu.Unlock()
	return nil
}

// answered accounts for a reply that was added to the buffers, and wakes the writer if necessary.
// s.mu must be held, and this method unlocks it.
func (s *stream) answered(bytes int) { s.answeredSome(1, bytes) }

// answeredSome is like answered for the replies to n operations.
func (s *stream) answeredSome(n, bytes int) {
	s.pending -= n
	s.unsent += n
	s.bytes -= bytes
	if s.ended {
		s.out, s.sealed = outgoing{}, nil
		s.outflow.Release(s.takeCounted())
	} else {
		s.countReplies()
	}
	wake := !s.corked && !s.sending
	s.mu.Unlock()
	if wake {
		s.wakeWriter()
	}
}

// origin sends the client the owner and epoch of a shard, unless the client already has that
// information. s.mu must be held.
func (s *stream) origin(o *handles.Origin) {
	if o.Node == "" || o.Epoch == 0 {
		return
	}
	if !s.shardStates.has(o.Shard) { // the stream has no state for the shard that replied, and only the reader may allocate that state
		if len(s.out.replies) > 0 {
			s.sealed = append(s.sealed, s.out.take(nil))
		}
		s.out.origins = wire.AppendOrigin(s.out.origins, o.Shard, o.Epoch, o.Node)
		return
	}
	announced := &s.shardStates.at(o.Shard).announced
	if *announced == o.Epoch {
		return
	}
	if *announced != 0 && len(s.out.replies) > 0 {
		// Replies from the previous epoch must be sent before the new origin.
		s.sealed = append(s.sealed, s.out.take(nil))
	}
	*announced = o.Epoch
	s.out.origins = wire.AppendOrigin(s.out.origins, o.Shard, o.Epoch, o.Node)
}
