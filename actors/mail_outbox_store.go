package actors

import (
	"cmp"
	"context"
	"encoding/binary"
	"log/slog"
	"time"

	"github.com/quern-io/quern/actors/internal/record"
)

// This file loads a shard's outbox from the store.

// startLoad starts to load the outbox, unless it is loaded or being loaded.
func (o *outbox) startLoad() {
	s := o.shard
	if o.reading || o.read {
		return
	}
	o.reading = true
	s.activation.readStore(func(ctx context.Context) func() {
		found, err := s.rt.scanOutbox(ctx, s.id)
		return func() { o.install(found, err) }
	})
}

// awaitLoad reports whether the outbox has yet to be loaded. If so, awaitLoad queues the call until
// the load has finished.
func (o *outbox) awaitLoad(c *call) bool {
	if !o.read {
		o.loadWaiters.add(&o.shard.waiting, c)
	}
	return !o.read
}

// storedOutbox is an outbox as it was read from the store.
type storedOutbox struct {
	messages []*message
	to       []uint32 // the destination shard of each message
	taken    map[uint32]*taken
	paused   int64
}

func (r *Runtime) scanOutbox(ctx context.Context, shard uint32) (found storedOutbox, err error) {
	found.taken = make(map[uint32]*taken)
	var broken error
	// The three tables are adjacent, so a single scan reads all three.
	err = r.scanRecords(ctx, shard, []byte{record.TableOutbox}, []byte{record.TablePause + 1}, func(key, value []byte) bool {
		to, number, outgoing := record.ParseOutboxKey(key)
		from, highest, accepted := record.ParseTaken(key, value)
		switch {
		case outgoing:
			msg, err := decodeMessage(number, value)
			if err != nil {
				broken = err
				return false
			}
			msg.durable = true
			found.messages, found.to = append(found.messages, msg), append(found.to, to)
		case accepted:
			found.taken[from] = &taken{from: from, highest: highest, stored: highest}
		case key[0] == record.TablePause && len(key) == 1 && len(value) == 8:
			found.paused = int64(binary.BigEndian.Uint64(value))
		default:
			broken = record.ErrKey
		}
		return broken == nil
	})
	return found, cmp.Or(err, broken)
}

// install merges the loaded outbox into memory. Messages that were sent during the load have
// higher numbers than the loaded ones.
func (o *outbox) install(found storedOutbox, err error) {
	s := o.shard
	o.reading = false
	if err != nil {
		if !reported(err) {
			s.rt.log.Error("cannot read the outbox; retrying", slog.Any("shard", s.id), slog.Any("err", err))
		}
		o.loadWaiters.fail(unreadable(err))
		o.retryAt.Store(int64(time.Since(clockOrigin) + time.Second))
		return
	}
	o.read = true
	o.taken = found.taken
	o.pause = grainPause{since: found.paused, stored: found.paused}
	o.imposePause()
	if o.skippedTimer {
		s.timers.again()
		s.mail.scheduleResidents()
	}
	arrived := make(map[uint64]bool, len(o.posted)+len(o.committing))
	for _, queue := range o.queues {
		for _, msg := range queue.messages {
			arrived[msg.number] = true
		}
	}
	before := make(map[*outQueue][]*message)
	for i, msg := range found.messages {
		if arrived[msg.number] {
			continue
		}
		msg.queue = o.queue(found.to[i])
		before[msg.queue] = append(before[msg.queue], msg)
		o.n++
		o.bytes += msg.bytes
		if !msg.ofFeed() {
			o.orphans++
		}
	}
	for queue, messages := range before {
		queue.messages = append(messages, queue.messages...)
	}
	for _, queue := range o.queues {
		o.enqueue(queue)
	}
	o.loadWaiters.resume()
}

// adopt links g's messages in the outbox to g's inbox, so that those messages count against g's
// limit. Only messages that were loaded before the inbox need to be linked in this way. adopt
// returns the number of linked messages.
func (o *outbox) adopt(g *grain, ib *inbox) (n int) {
	if o.orphans == 0 {
		return 0
	}
	for _, queue := range o.queues {
		for _, msg := range queue.messages {
			if msg.sender == nil && msg.GetRefusal() == nil && msg.sentBy(g) {
				msg.sender = ib
				o.orphans--
				n++
			}
		}
	}
	return n
}
