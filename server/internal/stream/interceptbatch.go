package stream

import (
	"context"
	"runtime"
	"time"

	"github.com/quern-io/quern/internal/wire"
	"github.com/quern-io/quern/internal/wire/op"
)

// allowedCalls forms batches from the operations of a stream that their interceptors have allowed.
// The goroutine that opens a batch yields once, so that the interceptors that can run add their
// commands, and then submits the batch. Nothing waits for an interceptor that blocks. The stream's mu
// guards the fields, and the open batch.
type allowedCalls struct {
	open *allowedBatch // nil if no batch accepts commands
	last int           // the length of the latest batch, which predicts the next batch's length
}

// allowedBatch is a batch in which each command has a goroutine that waits for it.
type allowedBatch struct {
	op.Commands

	waiting []*interceptor // by place
	large   int            // the unfinished commands whose replies may be large; guarded by the stream's mu
}

// runAllowed runs the command of an interceptor in a batch, and returns it when it has finished.
func (s *stream) runAllowed(ctx context.Context, cmd *op.Command, i *interceptor) *op.Command {
	s.mu.Lock()
	if i.large != nil {
		cmd.Err = s.awaitReplyRoom(ctx)
		if cmd.Err != nil {
			s.mu.Unlock()
			return cmd
		}
	}
	b, place := s.allowed.add(cmd, i.deadline, i)
	if i.large != nil {
		b.expect(s, 1)
	}
	s.mu.Unlock()
	if place == 0 {
		runtime.Gosched()
		s.mu.Lock()
		s.allowed.close(b)
		s.mu.Unlock()
		s.service.commands.SubmitCommands(&b.Commands, allPlaces[:len(b.List)])
	}
	<-i.ended
	return &b.List[place]
}

// add adds a command to the open batch. The batch gets the earliest deadline, because a late batch
// leaves its commands, each of which then continues with its own deadline.
func (a *allowedCalls) add(cmd *op.Command, deadline time.Time, i *interceptor) (b *allowedBatch, place int) {
	if b = a.open; b == nil || len(b.List) == wire.MaxBatch {
		b = &allowedBatch{waiting: make([]*interceptor, 0, a.last)}
		b.List, b.Done = make([]op.Command, 0, a.last), b
		a.open = b
	}
	if !deadline.IsZero() && (b.Deadline.IsZero() || deadline.Before(b.Deadline)) {
		b.Deadline = deadline
	}
	b.List, b.waiting = append(b.List, *cmd), append(b.waiting, i)
	return b, len(b.List) - 1
}

// close stops a batch from accepting commands.
func (a *allowedCalls) close(b *allowedBatch) {
	if a.open == b {
		a.open, a.last = nil, len(b.List)
	}
}

// expect adds n, which may be negative, to the large replies that are expected. As for any batch, at most
// batchReply bytes are reserved for them. s.mu must be held.
func (b *allowedBatch) expect(s *stream, n int) {
	const most = batchReply / streamReply
	more := min(b.large+n, most) - min(b.large, most)
	b.large += n
	s.deferred.large += more
	s.bytes += more * streamReply
}

// Finished implements op.Finisher. It charges the replies instead of their reservations, because an
// interceptor may keep its reply for long.
func (b *allowedBatch) Finished(places []uint32) {
	if len(places) == 0 {
		return
	}
	s := b.waiting[places[0]].stream
	s.mu.Lock()
	for _, place := range places {
		if o := b.waiting[place].large; o != nil {
			b.expect(s, -1)
			o.bytes += len(b.List[place].Reply)
			s.bytes += len(b.List[place].Reply)
		}
	}
	s.deferred.wakeInterceptors()
	if s.stalled {
		s.signal(s.room)
	}
	s.mu.Unlock()
	for _, place := range places {
		b.waiting[place].ended <- struct{}{}
	}
}
