package commit

import (
	"slices"
	"time"
)

// Messages that run ahead keep their joint open, because a message that is applied before the joint closes needs no
// record. The members defer their commits for as long as one of them has an unanswered offer, or is handling messages
// that it has taken. A chain of messages may never end, so the time from a joint's first offer is limited too.

const (
	// awaitedWindow is that limit if a reply, or anything else outside the joint, waits for the commit.
	awaitedWindow = 250 * time.Microsecond
	// quietWindow is the limit otherwise. It is several times as long as it takes to write a large joint.
	quietWindow = 5 * time.Millisecond
	// windowTick is the period at which a committer looks for windows that have ended. The members do so more often,
	// unless they are stuck.
	windowTick = time.Millisecond
)

// A window is the time for which messages may keep a joint open. The committer's mutex guards it.
type window struct {
	// busy counts the members' flags offering and receiving.
	busy int
	// opened is the time of the first offer, if offered is set.
	opened  time.Duration
	offered bool
	awaited bool
	ended   bool
	watched bool // the joint is in Committer.watched
}

// keepsOpen reports whether the members must defer their commits.
func (w *window) keepsOpen() bool { return w.busy > 0 && !w.ended }

func (w *window) absorb(other *window) {
	if other.offered && (!w.offered || other.opened < w.opened) {
		w.opened = other.opened
		w.offered = true
	}
	w.busy += other.busy
	w.awaited = w.awaited || other.awaited
	w.ended = w.ended || other.ended
}

// checkWindow lets the members of j commit if its window has ended, or if they no longer need it. k.mu must be held.
func (k *Committer) checkWindow(j *joint, now time.Duration) {
	w := &j.window
	limit := quietWindow
	if w.awaited {
		limit = awaitedWindow
	}
	if w.offered && now-w.opened >= limit {
		w.ended = true
	}
	k.announceDeferred(j)
}

// watch makes the committer check the window of a joint in which a source has deferred its commit. k.mu must be held.
func (k *Committer) watch(j *joint) {
	if w := &j.window; w.watched || !w.offered || w.ended {
		return
	}
	j.window.watched = true
	k.watched = append(k.watched, j)
	switch {
	case k.ticker == nil:
		k.ticker = time.AfterFunc(windowTick, k.tick)
	case len(k.watched) == 1:
		k.ticker.Reset(windowTick)
	}
}

func (k *Committer) tick() {
	k.mu.Lock()
	defer k.unlockAndWake()
	now := k.now()
	k.watched = slices.DeleteFunc(k.watched, func(j *joint) bool {
		k.checkWindow(j, now)
		j.window.watched = len(j.deferred) > 0 && !j.window.ended
		return !j.window.watched
	})
	if len(k.watched) > 0 {
		k.ticker.Reset(windowTick)
	}
}

// Offer puts a source's next commit into a joint, which stays open until [Member.Answered] is called. It reports
// whether it could.
func Offer(sender Candidate) bool {
	candidates := []Candidate{sender}
	k := commonLane(candidates)
	if k == nil {
		return false
	}
	k.mu.Lock()
	defer k.unlockAndWake()
	if k.join(candidates) != Joined {
		return false
	}
	j := sender.joint
	if !j.window.offered {
		j.window.offered = true
		j.window.opened = k.now()
	}
	if !sender.offering {
		sender.offering = true
		j.window.busy++
	}
	if len(j.deferred) > 0 {
		k.watch(j)
	}
	return true
}

// Take adds a source to the joint of one that has made it an offer, and reports whether it could. The receiver calls
// Take, and must ensure that the sender does not submit its commit meanwhile. The joint then stays open until the
// receiver calls [Member.Received].
func Take(sender *Member, receiver Candidate) bool {
	k := receiver.Lane
	if commonLane([]Candidate{receiver}) == nil {
		return false
	}
	k.mu.Lock()
	defer k.unlockAndWake()
	if sender.committer.Load() != k { // the sender is in another lane, or has just discarded its changes
		return false
	}
	if k.join([]Candidate{{Member: sender, Bytes: sender.bytes}, receiver}) != Joined {
		return false
	}
	if !receiver.receiving {
		receiver.receiving = true
		receiver.joint.window.busy++
	}
	return true
}

// Answered notes that all offers of the source have been taken or declined. Any goroutine may call it.
func (m *Member) Answered() {
	k := m.lockJoint()
	if k == nil {
		return
	}
	defer k.unlockAndWake()
	if m.offering {
		m.offering = false
		m.joint.window.busy--
		k.announceDeferred(m.joint)
	}
}

// Receiving reports whether the source has yet to call [Member.Received].
func (m *Member) Receiving() bool { return m.receiving }

// Received notes how large the commit of a receiving source has become, and whether the source has handled the
// messages that it has taken.
func (m *Member) Received(bytes int, all bool) {
	k := m.lockJoint()
	defer k.unlockAndWake()
	j := m.joint
	if all {
		m.receiving = false
		j.window.busy--
	}
	k.resize(m, bytes)
	k.checkWindow(j, k.now())
}

// Await notes that something waits for the source's joint, if it has one. Any goroutine may call it.
func (m *Member) Await() {
	k := m.lockJoint()
	if k == nil {
		return
	}
	defer k.unlockAndWake()
	if w := &m.joint.window; !w.awaited {
		w.awaited = true
		if w.keepsOpen() {
			k.checkWindow(m.joint, k.now())
		}
	}
}
