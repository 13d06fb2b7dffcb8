package access

import (
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
)

// Lasting is a long-lived request, such as a watch.
type Lasting struct {
	of     *Control
	who    *Caller
	rights []right
	end    func(*failure.Error)
}

// Follow is like Check for a long-lived request. If the caller later loses a right that the
// request needs, Follow calls the given callback. The callback must not block, and may be called
// more than once, or shortly after Lasting.Stop. If Follow denies the request, there is no need to
// call Stop.
func (c *Control) Follow(who *Caller, n *Need, request proto.Message, end func(*failure.Error)) (*Lasting, *failure.Error) {
	if c == nil {
		return nil, nil
	}
	l := &Lasting{of: c, who: who, end: end}
	for i := 0; n != nil; i++ {
		r, more := n.at(request, i)
		if !more {
			break
		}
		l.rights = append(l.rights, r)
	}
	c.mu.Lock()
	c.lasting[l] = struct{}{} // register before checking, so that no policy change is missed
	c.mu.Unlock()
	found := c.state.Load().identify(who.shown.Load())
	if refusal := c.decide(&found, n, request); refusal != nil {
		l.Stop()
		return nil, refusal
	}
	return l, nil
}

// Stop stops checking the request.
func (l *Lasting) Stop() {
	if l == nil {
		return
	}
	l.of.mu.Lock()
	defer l.of.mu.Unlock()
	delete(l.of.lasting, l)
}

// kept returns a Need for the rights that Follow extracted from the request.
func (l *Lasting) kept() *Need {
	return &Need{items: func(_ proto.Message, i int) (right, bool) {
		if i >= len(l.rights) {
			return right{}, false
		}
		return l.rights[i], true
	}}
}

// decideAgain ends the long-lived requests whose callers have lost the required rights.
func (c *Control) decideAgain() {
	c.mu.Lock()
	all := slices.Collect(maps.Keys(c.lasting))
	c.mu.Unlock()
	s := c.state.Load()
	for _, l := range all {
		found := s.identify(l.who.shown.Load())
		if refusal := c.decide(&found, l.kept(), nil); refusal != nil {
			l.end(refusal)
		}
	}
}
