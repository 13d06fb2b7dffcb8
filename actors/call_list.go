package actors

// callList is a first-in, first-out list of calls.
type callList struct {
	first, last *call
	n           int
}

func (l *callList) push(c *call) {
	c.next = nil
	c.prev = l.last
	if l.last == nil {
		l.first = c
	} else {
		l.last.next = c
	}
	l.last = c
	l.n++
}

func (l *callList) pop() *call {
	c := l.first
	if c == nil {
		return nil
	}
	l.first = c.next
	if l.first == nil {
		l.last = nil
	}
	l.n--
	c.next = nil
	c.prev = nil
	return c
}

// remove takes out a call, which must be in the list.
func (l *callList) remove(c *call) {
	if c == l.first {
		l.pop()
		return
	}
	c.prev.next = c.next
	if c == l.last {
		l.last = c.prev
	} else {
		c.next.prev = c.prev
	}
	l.n--
	c.next = nil
	c.prev = nil
}

// append moves all calls of another list to the end of this one.
func (l *callList) append(other *callList) {
	if other.n == 0 {
		return
	}
	if l.n == 0 {
		l.first = other.first
	} else {
		l.last.next = other.first
		other.first.prev = l.last
	}
	l.last = other.last
	l.n += other.n
	*other = callList{}
}

// prepend moves all calls of another list to the front of this one.
func (l *callList) prepend(other *callList) {
	other.append(l)
	*l = other.take()
}

// extract removes and returns the calls that match. Both lists keep their order.
func (l *callList) extract(match func(*call) bool) (matched callList) {
	all := l.take()
	for c := all.pop(); c != nil; c = all.pop() {
		if match(c) {
			matched.push(c)
		} else {
			l.push(c)
		}
	}
	return matched
}

// take empties the list and returns its previous contents.
func (l *callList) take() callList {
	taken := *l
	*l = callList{}
	return taken
}
