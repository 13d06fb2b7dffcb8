package actors

import (
	"cmp"
	"context"
	"log/slog"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/actors/internal/troubles"
	"github.com/quern-io/quern/internal/kind"
)

// aliasMoves tracks the moves of mail.moveInbox since the last rollback.
type aliasMoves struct {
	reading map[record.TimerKey]bool // the timers whose inboxes are being read
	// taken holds the keys of the messages that have been moved. An inbox can have several timers,
	// and the read for one of them can find messages that the read for another has already found.
	taken map[string]bool
}

// moveInbox redelivers messages that were stored under an alias of their kind rather than under the
// kind's stored name. Such messages come from a node that does not know the kind, because that node
// stores messages under the name that the sender used.
func (ml *mail) moveInbox(t record.TimerKey) {
	s := ml.shard
	if ml.moves == nil {
		ml.moves = &aliasMoves{reading: make(map[record.TimerKey]bool), taken: make(map[string]bool)}
	}
	moves := ml.moves
	if moves.reading[t] {
		return
	}
	moves.reading[t] = true
	s.activation.readStore(func(ctx context.Context) func() {
		ctx, cancel := context.WithTimeout(ctx, readTimeout)
		defer cancel()
		messages, broken, err := s.reader().scanInbox(ctx, t.Kind, t.Key)
		return func() {
			delete(moves.reading, t)
			// After a rollback, it is unknown which of the messages have moved, and the sweep starts again.
			if moves != ml.moves || (!s.ownership.is(serving) && !s.ownership.is(frozen)) {
				return
			}
			if err := cmp.Or(err, broken); err != nil {
				if !reported(err) {
					s.rt.log.ErrorContext(ctx, "cannot read messages", slog.String("kind", t.Kind), slog.String("key", t.Key), slog.Any("err", err))
				}
				return
			}
			s.gate.deleteRecord(record.AppendTimerKey(nil, t.Due, t.Class, t.Kind, t.Key))
			s.troubles.Note(kind.Address{Kind: t.Kind, Key: t.Key}, troubles.Summary{})
			for _, msg := range messages {
				if key := record.AppendMailKey(nil, t.Kind, t.Key, msg.number); !moves.taken[string(key)] {
					moves.taken[string(key)] = true
					s.gate.deleteRecord(key)
					ml.deliver(msg.forward(), nil)
				}
			}
		}
	})
}
