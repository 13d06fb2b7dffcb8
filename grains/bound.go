package grains

import (
	"errors"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/values/codec"
)

// Bind implements kind.Binder. It binds the ordinary handlers that are called in their own encoding.
func (m *machine) Bind(request proto.Message) kind.Bound {
	q := encodedCommand(request)
	h := m.find(q.GetMethod())
	if h == nil || h.slow != nil {
		return nil
	}
	if h.waits || h.query != nil || h.isSwitch {
		return unbatched{}
	}
	if as, err := h.request.form(q.GetEncoding()); err != nil || h.replyEncoding(q, as) != h.request.own() {
		return nil
	}
	return &boundHandler{handler: h, command: command{Encoding: h.request.own(), Strict: q.GetStrict()}}
}

// boundHandler is an ordinary handler with the memory for its calls. The same Turn serves all shards
// that a batch visits, and so stays in the processor's cache.
type boundHandler struct {
	handler *handler
	command command
	turn    Turn
}

// Apply implements kind.Bound.
func (b *boundHandler) Apply(of kind.State, t *kind.Turn, request []byte, reply *[]byte) (changed bool, err error) {
	s, _ := of.(*state)
	h := b.handler
	t.Finished = s.sharedState.release
	if err := s.prepare(t, h); err != nil {
		if errors.Is(err, kind.ErrContained) {
			err = kind.ErrDeferred
		}
		return false, err
	}
	s.sharedState.enter(&b.turn, t, s, s.Due())
	b.command.Request = request
	err = b.turn.try(func() error {
		out, err := h.handle(s, &b.turn, &b.command, b.command.Encoding)
		if err != nil {
			return err
		}
		length := len(*reply) + 1 // the index of the length of GrainReply.reply, which is omitted if it is empty
		encoded, err := h.appendReply(append(*reply, 1<<3|byte(codec.Bytes), 0), out, b.command.Encoding)
		if len(encoded) > length+1 {
			*reply = codec.SetLength(encoded, length)
		}
		return err
	})
	if !h.write {
		s.endRead(t, h)
	} else if err == nil {
		return s.finish(t, &b.turn.effects)
	}
	if errors.Is(err, kind.ErrMiss) {
		err = kind.ErrDeferred
	}
	return false, err
}
