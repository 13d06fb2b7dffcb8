package actors

import (
	"context"
	"encoding/binary"
	"math"
	"slices"

	"github.com/quern-io/quern/actors/internal/host"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/storage"
)

// An inbox is read in pages, one in each load of its shard. So an inbox of any size neither fills the memory nor
// holds up the loads of other grains. Reminders lie between the other messages, so the inbox is ready only after its last page.

// inboxPage is the part of a stored inbox that one load reads.
type inboxPage struct {
	from uint64
	// The page ends once it has that many messages or bytes.
	maxMessages, maxBytes int32
	// latest is 0 unless the page belongs to an overflow. It is then the shard's latest number at the time of the request.
	latest uint64
	// The loader sets the fields below.
	messages []*message
	end      uint64 // where the next page begins, or lastPage
}

const lastPage = math.MaxUint64

// inboxLoad is the progress of a load that takes several pages.
type inboxLoad struct {
	next uint64
	// arrivedFrom is the lowest number of a message that has arrived meanwhile. It is in memory, and may be stored too.
	arrivedFrom uint64
}

// wantPage requests the next page of g's inbox.
func (ml *mail) wantPage(g *grain) {
	ml.shard.residents.want(g, false, true)
	ml.shard.needsFlush = true
}

// nextPage returns the page that a load of g's inbox must read. It is already complete if the store has no such messages.
func (ml *mail) nextPage(g *grain) inboxPage {
	page := inboxPage{maxMessages: int32(ml.shard.rt.cfg.Mail.Page), maxBytes: mailBytes}
	switch ib := g.inbox(); {
	case ib == nil:
	case ib.load != nil: // the pages grow as long as their messages stay in memory
		page.from = ib.load.next
		page.maxMessages, page.maxBytes = max(page.maxMessages, int32(ib.size())), int32(max(mailBytes, min(ib.bytes, ml.shard.rt.budget.LoadShare())))
	case ib.read && ib.overflow != nil && ib.overflow.commits == 0:
		page.from, page.latest = ib.overflow.resume, ib.overflow.requested
		if size := ml.surplusPage(); ib.overflow.tasks > 0 {
			page.maxMessages, page.maxBytes = int32(size.n), int32(size.bytes)
		}
	}
	if page.from == 0 && ml.inboxes.Excludes(g.inboxAddress()) {
		page.end = lastPage
	}
	return page
}

// install adds a page that has been read to a grain's inbox.
func (ml *mail) install(g *grain, page *inboxPage) {
	ib := g.ownInbox()
	g.extra.loadInbox = false
	refills := page.latest != 0
	switch {
	case refills:
		ml.refill(g, ib, page)
	case ib.read:
		return
	default:
		if page.from == 0 && len(page.messages) == 0 {
			ml.inboxes.FoundEmpty(g.inboxAddress())
		}
		ml.continueLoad(g, ib, page)
	}
	if !ib.read {
		ml.wantPage(g)
		return
	}
	ml.noteBacklog(g, ib)
	if refills {
		at := g.address()
		index, _ := ml.shard.rt.inboxHolder(at.kind, at.key)
		ml.resumeInbox(g, index)
	}
}

// continueLoad puts the messages of a page before those that have arrived during the load.
func (ml *mail) continueLoad(g *grain, ib *inbox, page *inboxPage) {
	s := ml.shard
	load := inboxLoad{arrivedFrom: math.MaxUint64}
	if ib.load != nil {
		load = *ib.load
	} else {
		for msg := range ib.all {
			load.arrivedFrom = min(load.arrivedFrom, msg.number)
		}
	}
	if page.from != load.next { // after a failure, two loads can request the same page
		return
	}
	ib.movedAt, ib.tasks.movedAt = s.now(), s.now()
	arrived := ml.setAside(g, ib, load.arrivedFrom)
	for _, msg := range page.messages {
		switch {
		case msg.number < record.MarkCount:
			ib.ownOverflow().marks[msg.number] = msg
		case msg.number < load.arrivedFrom && !ml.leaveInStore(g, ib, msg):
			ml.addLoaded(g, ib, msg)
		}
	}
	if page.from != 0 || page.end != lastPage {
		ml.spill(g, ib)
	}
	ib.read = page.end == lastPage || page.end >= load.arrivedFrom
	for _, msg := range arrived {
		if !ib.read || !ml.leaveInStore(g, ib, msg) {
			ml.addLoaded(g, ib, msg)
		}
	}
	if !ib.read {
		ib.load = &inboxLoad{next: page.end, arrivedFrom: min(load.arrivedFrom, s.numbers.latest()+1)}
		return
	}
	ib.load = nil
	if o := ib.overflow; o != nil { // it is unknown which of the messages have arrived while the grain was stuck
		o.counted = volume{n: min(o.counted.n, s.rt.cfg.Mail.Inbox/4), bytes: min(o.counted.bytes, inboxBytes/4)}
		ml.trimOverflow(g, ib)
	}
	ib.reported = s.rt.mail.backlogs.Adopt(g.storedAddress())
	ml.adoptOrphans(g, ib)
}

// setAside takes the messages from a number on out of the queues, and returns them in order.
func (ml *mail) setAside(g *grain, ib *inbox, from uint64) (aside []*message) {
	for msg := range ib.queues.messages {
		if msg.number >= from {
			aside = append(aside, msg)
		}
	}
	slices.SortFunc(aside, byNumber)
	before := ib.weight()
	for _, msg := range slices.Backward(aside) {
		ib.remove(g, msg)
	}
	ml.shard.residents.charge(ib.weight() - before)
	return aside
}

// addLoaded adds a message that has its number to an inbox, behind the other messages of its sender.
func (ml *mail) addLoaded(g *grain, ib *inbox, msg *message) {
	s, before := ml.shard, ib.weight()
	ib.add(g, msg, min(msg.GetSentAtMs(), s.now()))
	if q := msg.queue; q != nil && q.first() == msg && msg.GetFailure() != "" && msg.stuck() { // the time of its first failure is not stored
		q.failedAt = max(1, msg.firstDue())
	}
	ml.noteHeld(ib, msg)
	s.residents.charge(ib.weight() - before)
}

// surveyedMessages is the size of the largest inbox that is read together with others.
const surveyedMessages = 16

// surveyInboxes reads the small inboxes of a load together. It leaves the other inboxes, and all errors, to
// readInbox.
func (r shardReader) surveyInboxes(ctx context.Context, items []wanted) {
	var probes []storage.Probe
	var of []*wanted
	for i := range items {
		if w := &items[i]; w.inbox && w.page.from == 0 && w.page.end != lastPage && !w.postponed {
			at := w.grain.address()
			prefix := record.AppendMailPrefix(nil, at.kind, at.key)
			probes = append(probes, storage.Probe{Shard: r.shard, From: prefix, To: record.PrefixEnd(prefix), Limit: surveyedMessages + 1, Values: true})
			of = append(of, w)
		}
	}
	if len(probes) < 2 {
		return
	}
	broken := false
	err := r.store.Survey(ctx, probes, func(i int, key, value []byte) {
		msg, err := decodeInboxRecord(probes[i].From, key, value)
		of[i].page.messages = append(of[i].page.messages, msg)
		broken = broken || err != nil
	})
	for _, w := range of {
		if err == nil && !broken && len(w.page.messages) <= surveyedMessages {
			w.page.end = lastPage
		}
	}
}

// readInbox reads a page of a grain's inbox from the store, unless the page is already complete.
func (r shardReader) readInbox(ctx context.Context, w *wanted) error {
	if w.page.end == lastPage {
		return nil
	}
	broken, err := r.scanInbox(ctx, w.grain.address(), &w.page)
	if err != nil {
		return host.Unreadable(err)
	}
	if broken != nil {
		return undecodable(w.grain, broken)
	}
	return nil
}

// scanInbox reads a page.
func (r shardReader) scanInbox(ctx context.Context, at keyID, page *inboxPage) (broken, err error) {
	from := record.AppendMailKey(nil, at.kind, at.key, page.from)
	prefix, bytes := from[:len(from)-8], 0
	page.messages, page.end = nil, lastPage
	err = r.store.Scan(ctx, r.shard, from, record.PrefixEnd(prefix), func(key, value []byte) bool {
		var msg *message
		if msg, broken = decodeInboxRecord(prefix, key, value); broken != nil {
			return false
		}
		if len(page.messages) >= int(page.maxMessages) || bytes >= int(page.maxBytes) {
			page.end = msg.number
			return false
		}
		page.messages = append(page.messages, msg)
		bytes += msg.bytes
		return true
	})
	return broken, err
}

// decodeInboxRecord decodes a record of the inbox whose keys have the given prefix.
func decodeInboxRecord(prefix, key, value []byte) (*message, error) {
	if len(key) != len(prefix)+8 {
		return nil, record.ErrKey
	}
	return decodeMessage(binary.BigEndian.Uint64(key[len(prefix):]), value)
}
