package messaging

import (
	"cmp"
	"math"
	"slices"
)

// Scheduled is what a schedule holds. Its name and its origin must not change while it is in a schedule.
type Scheduled interface {
	comparable
	// Position returns memory that belongs to the schedule.
	Position() *Position
	// ReminderName returns the name by which the message is canceled, or "".
	ReminderName() string
	// GetOriginNumber returns the number in the message's ID.
	GetOriginNumber() uint64
}

// Position is the part of a message that belongs to its schedule. It is zero while the message is in none.
type Position struct {
	slot     int    // one more than the message's index in Schedule.slots
	since    int64  // when the message joined the schedule
	ticket   uint64 // the message's key in Schedule.byTicket
	severity Severity
}

// InSchedule reports whether the message is in a schedule.
func (p *Position) InSchedule() bool { return p.slot != 0 }

// NoTurn is the due time of a message that is not waiting for a time.
const NoTurn = math.MaxInt64

// ScheduleStatus is all that can change about a message.
type ScheduleStatus struct {
	// Due is when the message needs its next turn, or NoTurn.
	Due int64
	// Ticket is the place of a task in its shard's queue, or 0.
	Ticket   uint64
	Severity Severity
}

// Severity identifies the messages that have the same effect on the summary of an inbox's failed messages. It is zero for
// a message that has no effect.
type Severity struct{ Failed, Stuck, Kept, Unserved bool }

// Schedule is a set of messages. The zero value is empty. Only the shard's turn may use a schedule.
type Schedule[M Scheduled] struct {
	slots      slotHeap[M]
	bySeverity map[Severity]map[M]struct{}

	byName             index[string, M]
	byOrigin, byTicket index[uint64, M]
}

// Len returns the number of messages.
func (a *Schedule[M]) Len() int { return len(a.slots) }

// All yields the messages in no particular order. The schedule must not change meanwhile.
func (a *Schedule[M]) All(yield func(M) bool) {
	for _, slot := range a.slots {
		if !yield(slot.msg) {
			return
		}
	}
}

// Add adds a message that has been waiting since the given time. A due time before that does not put it ahead of the
// messages that were already due. The number orders the messages that are due at the same time.
func (a *Schedule[M]) Add(msg M, number uint64, since int64, status ScheduleStatus) {
	*msg.Position() = Position{since: since}
	a.slots.push(slot[M]{max(status.Due, since), number, msg})
	a.byName.add(msg.ReminderName(), msg)
	a.byOrigin.add(msg.GetOriginNumber(), msg)
	a.Update(msg, status)
}

// Remove removes a message of the schedule.
func (a *Schedule[M]) Remove(msg M) {
	place := msg.Position()
	a.slots.remove(place.slot - 1)
	a.byName.remove(msg.ReminderName(), msg)
	a.byOrigin.remove(msg.GetOriginNumber(), msg)
	a.byTicket.remove(place.ticket, msg)
	a.classify(msg, place, Severity{})
	*place = Position{}
	if len(a.slots) == 0 && cap(a.slots) > unindexed {
		*a = Schedule[M]{} // maps and slices do not shrink
	}
}

// Update changes the status of a message of the schedule.
func (a *Schedule[M]) Update(msg M, status ScheduleStatus) {
	place := msg.Position()
	if i, rank := place.slot-1, max(status.Due, place.since); a.slots[i].rank != rank {
		a.slots[i].rank = rank
		a.slots.fix(i)
	}
	if status.Ticket != place.ticket {
		a.byTicket.remove(place.ticket, msg)
		a.byTicket.add(status.Ticket, msg)
		place.ticket = status.Ticket
	}
	a.classify(msg, place, status.Severity)
}

// classify moves a message to a group of a.bySeverity.
func (a *Schedule[M]) classify(msg M, place *Position, to Severity) {
	if to == place.severity {
		return
	}
	delete(a.bySeverity[place.severity], msg)
	place.severity = to
	if to == (Severity{}) {
		return
	}
	if a.bySeverity == nil {
		a.bySeverity = make(map[Severity]map[M]struct{})
	}
	if a.bySeverity[to] == nil {
		a.bySeverity[to] = make(map[M]struct{})
	}
	a.bySeverity[to][msg] = struct{}{}
}

// First returns the next message that needs a turn, or the zero value.
func (a *Schedule[M]) First() (first M) {
	if len(a.slots) > 0 && a.slots[0].rank != NoTurn {
		first = a.slots[0].msg
	}
	return first
}

// AppendNamed appends the messages that have a name.
func (a *Schedule[M]) AppendNamed(to []M, name string) []M {
	return a.byName.find(to, a.slots, M.ReminderName, name)
}

// WithOrigin returns the messages that have an origin.
func (a *Schedule[M]) WithOrigin(origin uint64) []M {
	return a.byOrigin.find(nil, a.slots, M.GetOriginNumber, origin)
}

// WithTicket returns the task that has a ticket, or the zero value.
func (a *Schedule[M]) WithTicket(ticket uint64) (task M) {
	found := a.byTicket.find(make([]M, 0, 1), a.slots, func(msg M) uint64 { return msg.Position().ticket }, ticket)
	if len(found) > 0 {
		task = found[0]
	}
	return task
}

// Failures yields one message of each severity that is not zero.
func (a *Schedule[M]) Failures(yield func(M) bool) {
	for _, group := range a.bySeverity {
		for msg := range group {
			if !yield(msg) {
				return
			}
			break
		}
	}
}

// Sorted returns all messages: first the urgent ones, then those that wait for no time, and then the others in the
// order of their turns.
func (a *Schedule[M]) Sorted(urgent func(M) bool) []M {
	slots := slices.Clone(a.slots)
	for i := range slots {
		if slot := &slots[i]; urgent(slot.msg) {
			slot.rank = -1
		} else if slot.rank == NoTurn {
			slot.rank = 0
		}
	}
	slices.SortFunc(slots, func(a, b slot[M]) int { return cmp.Or(cmp.Compare(a.rank, b.rank), cmp.Compare(a.number, b.number)) })
	sorted := make([]M, len(slots))
	for i, slot := range slots {
		sorted[i] = slot.msg
	}
	return sorted
}

// slot holds a message, and copies of the values by which it is ordered.
type slot[M Scheduled] struct {
	rank   int64
	number uint64
	msg    M
}

func (s *slot[M]) before(other *slot[M]) bool {
	return s.rank < other.rank || (s.rank == other.rank && s.number < other.number)
}

// slotHeap is a binary heap, which keeps the index of each message in its Position.
type slotHeap[M Scheduled] []slot[M]

func (h *slotHeap[M]) push(s slot[M]) {
	*h = append(*h, s)
	h.fix(len(*h) - 1)
}

func (h *slotHeap[M]) remove(i int) {
	slots, last := *h, len(*h)-1
	slots[i] = slots[last]
	slots[last] = slot[M]{}
	*h = slots[:last]
	if i < last {
		h.fix(i)
	}
}

// fix moves the slot with the given index up or down to its place.
func (h *slotHeap[M]) fix(i int) {
	slots := *h
	moved := slots[i]
	for i > 0 && moved.before(&slots[(i-1)/2]) {
		h.set(i, slots[(i-1)/2])
		i = (i - 1) / 2
	}
	for child := 2*i + 1; child < len(slots); child = 2*i + 1 {
		if child+1 < len(slots) && slots[child+1].before(&slots[child]) {
			child++
		}
		if !slots[child].before(&moved) {
			break
		}
		h.set(i, slots[child])
		i = child
	}
	h.set(i, moved)
}

func (h *slotHeap[M]) set(i int, s slot[M]) {
	(*h)[i] = s
	s.msg.Position().slot = i + 1
}

// unindexed is the size up to which a schedule is searched without an index.
const unindexed = 8

// index finds the messages of a schedule by a key. The zero key is not indexed. The maps are nil until the first
// search of a large schedule, so that other grains do not pay for them.
type index[K comparable, M Scheduled] struct {
	one  map[K]M
	more map[K][]M // the messages whose key was already in the other map
}

// find appends the messages that have a key.
func (x *index[K, M]) find(to []M, slots slotHeap[M], keyOf func(M) K, key K) []M {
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
		x.one, x.more = make(map[K]M), make(map[K][]M)
		for _, slot := range slots {
			x.add(keyOf(slot.msg), slot.msg)
		}
	}
	if msg, found := x.one[key]; found {
		to = append(to, msg)
	}
	return append(to, x.more[key]...)
}

func (x *index[K, M]) add(key K, msg M) {
	var none K
	if x.one == nil || key == none {
		return
	}
	if _, taken := x.one[key]; taken {
		x.more[key] = append(x.more[key], msg)
	} else {
		x.one[key] = msg
	}
}

func (x *index[K, M]) remove(key K, msg M) {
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
