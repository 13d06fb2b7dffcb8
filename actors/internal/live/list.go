package live

// link is an element of a circular, doubly linked list, or the head of such a list. An element can
// leave its list without knowing the head, and a whole list can be moved in constant time.
type link[T any] struct {
	prev, next *link[T]
	of         *T // nil in a head
}

// init makes l an empty list, or an element that is in no list.
func (l *link[T]) init(of *T) {
	l.prev = l
	l.next = l
	l.of = of
}

// alone reports whether l is an empty list, or an element that is in no list.
func (l *link[T]) alone() bool { return l.next == l }

// first returns the first element of the list, or nil if the list is empty.
func (l *link[T]) first() *T { return l.next.of }

// leave removes the element from its list, if it is in one.
func (l *link[T]) leave() {
	l.prev.next, l.next.prev = l.next, l.prev
	l.prev, l.next = l, l
}

// push moves an element to the end of the list.
func (l *link[T]) push(e *link[T]) {
	e.leave()
	e.prev, e.next = l.prev, l
	l.prev.next, l.prev = e, e
}

// takeAll moves all elements of another list to the end of this one.
func (l *link[T]) takeAll(other *link[T]) {
	if other.alone() {
		return
	}
	first, last := other.next, other.prev
	first.prev, last.next = l.prev, l
	l.prev.next, l.prev = first, last
	other.prev, other.next = other, other
}
