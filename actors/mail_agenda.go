package actors

import (
	"container/heap"
	"math"
	"slices"
)

// agenda holds the messages of an inbox that never wait for each other: the grain's own reminders,
// delayed messages and tasks, and the refused messages that are kept for an operator. A grain can
// have very many of them, so no turn walks the agenda.
type agenda struct {
	slots agendaHeap
	// troubled groups the failed and refused messages, so that one message of each group is enough to
	// summarize them.
	troubled map[severity]messageSet
	// byName finds the messages that a name cancels, byOrigin finds a message by its ID, and byTicket
	// finds a queued task.
	byName             agendaIndex[string]
	byOrigin, byTicket agendaIndex[uint64]
}

// agendaPlace is the part of a message that belongs to the agenda.
type agendaPlace struct {
	slot     int      // one more than the message's index in agenda.slots, or 0 if it is not there
	since    int64    // when the message joined the agenda
	ticket   uint64   // the message's key in agenda.byTicket
	severity severity // the message's key in agenda.troubled
}

// The following functions return a message's key in an index. A zero key is not indexed.

func nameKey(msg *message) string {
	if !msg.reminder {
		return ""
	}
	return msg.GetName()
}

func originKey(msg *message) uint64 { return msg.GetOriginNumber() }

func ticketKey(msg *message) uint64 { return msg.place.ticket }

// belongsInAgenda reports whether the message's position among other messages is irrelevant.
func (msg *message) belongsInAgenda() bool {
	return msg.reminder || (msg.kept() && msg.GetRefusal() != nil && !msg.ofFeed())
}

func (msg *message) inAgenda() bool { return msg.place.slot != 0 }

// rank returns the time by which the agenda orders a message. A due time in the past does not put a
// new message ahead of the messages that were already due.
func (msg *message) rank() int64 {
	if msg.kept() || msg.queued() {
		return noTurn
	}
	return max(msg.GetNextAtMs(), msg.place.since)
}

// noTurn is the rank of a message that is not waiting for a time.
const noTurn = math.MaxInt64

func (a *agenda) add(msg *message, since int64) {
	msg.place = agendaPlace{since: since}
	heap.Push(&a.slots, msg)
	a.byName.add(nameKey(msg), msg)
	a.byOrigin.add(originKey(msg), msg)
	a.update(msg)
}

func (a *agenda) remove(msg *message) {
	heap.Remove(&a.slots, msg.place.slot-1)
	a.byName.remove(nameKey(msg), msg)
	a.byOrigin.remove(originKey(msg), msg)
	a.byTicket.remove(ticketKey(msg), msg)
	a.classify(msg, severity{})
	msg.place = agendaPlace{}
	if len(a.slots) == 0 && cap(a.slots) > unindexed {
		*a = agenda{} // maps and slices do not shrink
	}
}

// update must be called after a change to the time, the ticket or the failure of a message.
func (a *agenda) update(msg *message) {
	if i, rank := msg.place.slot-1, msg.rank(); a.slots[i].rank != rank {
		a.slots[i].rank = rank
		heap.Fix(&a.slots, i)
	}
	if ticket := msg.GetTask().GetTicket(); ticket != msg.place.ticket {
		a.byTicket.remove(msg.place.ticket, msg)
		a.byTicket.add(ticket, msg)
		msg.place.ticket = ticket
	}
	a.classify(msg, severity{msg.GetFailure() != "", msg.stuck(), msg.kept(), msg.awaitsKind()})
}

// first returns the next message that needs a turn, or nil.
func (a *agenda) first() *message {
	if len(a.slots) == 0 || a.slots[0].rank == noTurn {
		return nil
	}
	return a.slots[0].msg
}

// appendNamed appends the reminders and tasks that have a name. There is at most one, unless an import
// or an operator has added another.
func (a *agenda) appendNamed(to []*message, name string) []*message {
	return a.byName.find(to, a.slots, nameKey, name)
}

// queuedTask returns the task with the given ticket, or nil.
func (ib *inbox) queuedTask(ticket uint64) *message {
	if found := ib.agenda.byTicket.find(make([]*message, 0, 1), ib.agenda.slots, ticketKey, ticket); len(found) > 0 {
		return found[0]
	}
	return nil
}

type messageSet map[*message]struct{}

// severity identifies the messages that have the same effect on a troubles.Summary. It is zero for a
// message that has no effect.
type severity struct{ failed, stuck, kept, unserved bool }

// classify moves a message to a group of agenda.troubled.
func (a *agenda) classify(msg *message, to severity) {
	if to == msg.place.severity {
		return
	}
	delete(a.troubled[msg.place.severity], msg)
	msg.place.severity = to
	switch {
	case to == severity{}:
	case a.troubled == nil:
		a.troubled = map[severity]messageSet{to: {msg: {}}}
	case a.troubled[to] == nil:
		a.troubled[to] = messageSet{msg: {}}
	default:
		a.troubled[to][msg] = struct{}{}
	}
}

// unindexed is the size up to which an agenda is searched without an index.
const unindexed = 8

// agendaIndex finds the messages of an agenda by a key. Its maps are nil until the first search of a
// large agenda, so that other grains do not pay for them.
type agendaIndex[K comparable] struct {
	one  map[K]*message
	more map[K][]*message // the messages whose key was already in the other map
}

// find appends the messages that have a key.
func (x *agendaIndex[K]) find(to []*message, slots agendaHeap, keyOf func(*message) K, key K) []*message {
	var none K
	if (x.one == nil && len(slots) <= unindexed) || key == none {
		for _, slot := range slots {
			if keyOf(slot.msg) == key {
				to = append(to, slot.msg)
			}
		}
		return to
	}
	if x.one == nil {
		x.one, x.more = make(map[K]*message), make(map[K][]*message)
		for _, slot := range slots {
			x.add(keyOf(slot.msg), slot.msg)
		}
	}
	if msg := x.one[key]; msg != nil {
		to = append(to, msg)
	}
	return append(to, x.more[key]...)
}

func (x *agendaIndex[K]) add(key K, msg *message) {
	var none K
	switch {
	case x.one == nil, key == none:
	case x.one[key] == nil:
		x.one[key] = msg
	default:
		x.more[key] = append(x.more[key], msg)
	}
}

func (x *agendaIndex[K]) remove(key K, msg *message) {
	more := x.more[key]
	switch at := slices.Index(more, msg); {
	case at < 0:
		delete(x.one, key)
	case len(more) == 1:
		delete(x.more, key)
	default:
		x.more[key] = slices.Delete(more, at, at+1)
	}
}

// agendaSlot holds copies of the fields by which a message is ordered.
type agendaSlot struct {
	rank   int64
	number uint64
	msg    *message
}

// agendaHeap implements heap.Interface.
type agendaHeap []agendaSlot

func (h *agendaHeap) Len() int { return len(*h) }

func (h *agendaHeap) Less(i, j int) bool {
	a, b := &(*h)[i], &(*h)[j]
	return a.rank < b.rank || (a.rank == b.rank && a.number < b.number)
}

func (h *agendaHeap) Swap(i, j int) {
	slots := *h
	slots[i], slots[j] = slots[j], slots[i]
	slots[i].msg.place.slot = i + 1
	slots[j].msg.place.slot = j + 1
}

func (h *agendaHeap) Push(x any) {
	msg, _ := x.(*message)
	*h = append(*h, agendaSlot{msg.rank(), msg.number, msg})
	msg.place.slot = len(*h)
}

func (h *agendaHeap) Pop() any {
	last := len(*h) - 1
	msg := (*h)[last].msg
	(*h)[last] = agendaSlot{}
	*h = (*h)[:last]
	return msg
}
