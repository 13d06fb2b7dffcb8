package messaging

import "slices"

// slot holds a message, and copies of the values by which it is ordered.
type slot[M Scheduled] struct {
	rank   int64
	number uint64
	msg    M
}

func (s *slot[M]) before(other *slot[M]) bool {
	return s.rank < other.rank || (s.rank == other.rank && s.number < other.number)
}

// heap is a binary heap, which keeps the index of each message in its Position.
type heap[M Scheduled] []slot[M]

func (h *heap[M]) push(s slot[M]) {
	*h = append(*h, s)
	h.fix(len(*h) - 1)
}

func (h *heap[M]) remove(i int) {
	slots, last := *h, len(*h)-1
	slots[i] = slots[last]
	slots[last] = slot[M]{}
	*h = slots[:last]
	if i < last {
		h.fix(i)
	}
}

// fix moves the slot with the given index up or down to its place.
func (h *heap[M]) fix(i int) {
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

func (h *heap[M]) set(i int, s slot[M]) {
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
func (x *index[K, M]) find(to []M, slots heap[M], keyOf func(M) K, key K) []M {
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
