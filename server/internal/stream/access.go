package stream

import (
	"errors"
	"sync"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/security/access"
	"github.com/quern-io/quern/internal/values/codec"
	"github.com/quern-io/quern/internal/wire/op"
	"github.com/quern-io/quern/server/internal/admit"
	"github.com/quern-io/quern/server/internal/listen"
)

// streamAccess holds a stream's authorization state. Only the stream's reader goroutine uses it.
type streamAccess struct {
	who      *access.Caller // nil if there is no access file
	fromPeer bool           // the client is a node, which has authorized its own clients
	denied   int            // number of denied requests in the current frame
	// checksCommands is set if there is an access file, or if the client has registered an audited method.
	checksCommands bool
	// opening lists the shards for which the current frame requests sessions. The sessions are
	// opened after the frame has been read, because the client's token may come later in the
	// frame.
	opening []uint32
	// The fields spec and request cache the decoder that mayRun used last.
	spec    *Method
	request *codec.Request
}

// beginAccess identifies the caller that opened the stream.
func (s *stream) beginAccess() {
	if s.service.control.Access != nil {
		s.checksCommands = true
		s.who = new(access.Caller)
		s.who.Show(admit.CredentialOf(s.frames.Context()))
	} else {
		s.certified = listen.InfoOf(s.frames.Context()).User
	}
}

// Token implements wire.RequestVisitor. The token replaces any token that the client presented
// earlier.
func (s *stream) Token(token []byte) error {
	if s.who != nil {
		s.who.Show(access.ShowToken(string(token), listen.InfoOf(s.frames.Context()).Names))
	}
	return nil
}

// noteForwarder records whether the client is a node of this cluster.
func (s *stream) noteForwarder() {
	s.fromPeer = s.who != nil && s.betweenNodes() && s.service.control.FromNode(s.frames.Context())
}

// check authorizes an operation or another request in a frame.
func (s *stream) check(n *access.Need, request proto.Message) *failure.Error {
	if s.who == nil || s.fromPeer {
		return nil
	}
	refused := s.service.control.Access.Check(s.who, n, request)
	if refused != nil {
		s.denied++
	}
	return refused
}

// openLate opens the sessions that a frame requested. openLate is called after the whole frame has
// been read.
func (s *stream) openLate() {
	for _, shard := range s.opening {
		if refused := s.check(access.Known, nil); refused != nil {
			s.refused++
			s.sessionDone(shard, "", false, refused)
		} else {
			s.openSession(shard)
		}
	}
	s.opening = s.opening[:0]
}

// checkCommand authorizes a command of a batch. A command that is denied gets its error. If only the
// decoder of single operations accepts the command, the command is left to run as such an operation.
// So is the command of an audited method, because batches log nothing, and a read with a guard, which the check may
// drop. For that read, checkCommand returns the request that must run in its place.
func (s *stream) checkCommand(spec *Method, cmd *op.Command) (allowed proto.Message) {
	if spec.audit == nil && (s.who == nil || s.fromPeer || s.mayRun(spec, cmd.Request)) {
		return nil
	}
	request := spec.newRequest()
	if err := proto.Unmarshal(cmd.Request, request); err != nil {
		cmd.Err = errUndecodable(err)
		return nil
	}
	if access.HasReadGuard(spec.need, request) {
		allowed = request
	}
	cmd.Err = s.check(spec.need, request)
	cmd.Left = cmd.Err == nil
	if cmd.Err != nil {
		s.auditRefused(spec, cmd, request)
	}
	return allowed
}

// mayRun reports whether the client may run an encoded request, as a batch would decode it.
func (s *stream) mayRun(spec *Method, encoded []byte) bool {
	if refused, checked := s.service.control.Access.CheckEncoded(s.who, spec.need, encoded); refused != nil || checked {
		return refused == nil
	}
	if spec != s.spec {
		s.spec, s.request = spec, codec.NewRequest(spec.newRequest())
	}
	if s.request.Read(encoded) != nil || access.HasReadGuard(spec.need, s.request.Message) {
		return false
	}
	return s.service.control.Access.Check(s.who, spec.need, s.request.Message) == nil
}

// revocable is a poll or an operation that is waiting for a lock. It is canceled if the client loses
// the permission.
type revocable struct {
	lasting *access.Lasting

	mu     sync.Mutex // guards the fields below
	cancel func(final bool)
	why    *failure.Error
}

// follow is like check for a waiting operation. It cancels a revocable operation if the
// permission is revoked later.
func (s *stream) follow(o *operation) (refused *failure.Error) {
	if s.who == nil || s.fromPeer || !admit.IsRevocable(o.spec.method) {
		return nil
	}
	r := new(revocable)
	if r.lasting, refused = s.service.control.Access.Follow(s.who, o.spec.need, o.op.Request, r.revoke); refused == nil {
		o.revocable = r
	}
	return refused
}

// revoke cancels the operation with the given error.
func (r *revocable) revoke(why *failure.Error) { r.update(func() { r.why = why }) }

// submitted records the function that cancels the operation. r may be nil.
func (r *revocable) submitted(cancel func(final bool)) {
	if r != nil {
		r.update(func() { r.cancel = cancel })
	}
}

func (r *revocable) update(change func()) {
	r.mu.Lock()
	change()
	cancel := r.cancel
	if r.why == nil {
		cancel = nil
	}
	r.mu.Unlock()
	if cancel != nil {
		cancel(true)
	}
}

// ended is called when the operation completes, and returns the error to send to the client. r may
// be nil.
func (r *revocable) ended(err error) error {
	if r == nil {
		return err
	}
	r.lasting.Stop()
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.why != nil && errors.Is(err, failure.Canceled) {
		return r.why
	}
	return err
}
