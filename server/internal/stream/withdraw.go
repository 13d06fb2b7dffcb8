package stream

import (
	"github.com/quern-io/quern/internal/wire"
	"github.com/quern-io/quern/internal/wire/op"
)

// This file tells the backend which operations nobody waits for; see op.Leaver.

// withdrawals holds the places that the client has withdrawn, by ID. An entry lasts until the client uses its ID
// again. Only the reader changes the map, under the stream's mu.
type withdrawals map[uint64]*[wire.MaxBatch / 64]uint64

// maxUnread is the size of buffered replies at which a client counts as gone. It bounds the replies of
// operations that have given up their reservations.
const maxUnread = 4 * streamBytes

// Withdraw implements wire.RequestVisitor. A withdrawal is only a hint, so those that do not fit are ignored.
func (s *stream) Withdraw(id uint64, place uint32) error {
	s.endings.count()
	places := s.withdrawn[id]
	if place >= wire.MaxBatch || (places == nil && len(s.withdrawn) >= streamWindow) {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.withdrawn == nil {
		s.withdrawn = make(withdrawals)
	}
	if places == nil {
		places = new([wire.MaxBatch / 64]uint64)
		s.withdrawn[id] = places
	}
	places[place/64] |= 1 << (place % 64)
	return nil
}

// reuse forgets the withdrawals of an ID that the client has given to a new operation or batch.
func (s *stream) reuse(id uint64) {
	if len(s.withdrawn) == 0 || s.withdrawn[id] == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.withdrawn, id)
}

// Gone implements op.Leaver.
func (o *operation) Gone() bool {
	s := o.stream
	if s.frames.Context().Err() != nil {
		return true
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	places := s.withdrawn[o.id]
	withdrawn := places != nil && places[o.index/64]&(1<<(o.index%64)) != 0
	return withdrawn || s.ended || s.buffered() > maxUnread
}

// Queued implements op.Queuer. It gives up the room for the operation's reply. Otherwise the stream would stop
// reading after a few hundred such operations, and the others would grow old unnoticed in the network.
func (o *operation) Queued() {
	s := o.stream
	s.queued.Store(true)
	s.mu.Lock()
	if !o.reserved && !o.expected {
		s.mu.Unlock()
		return
	}
	if o.reserved {
		s.deferred.large--
	}
	o.reserved, o.expected = false, false
	o.bytes -= streamReply
	s.bytes -= streamReply
	s.deferred.wakeInterceptors()
	stalled, deferred := s.stalled, len(s.deferred.waiting) > 0
	s.mu.Unlock()
	if stalled {
		s.signal(s.room)
	}
	if deferred {
		s.wakeWriter() // see stream.flush
	}
}

// Gone implements op.Leaver.
func (i *interceptor) Gone() bool { return op.Gone(i.done) }

// Queued implements op.Queuer.
func (i *interceptor) Queued() { op.Queued(i.done) }
