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

// watch lists a joint of messages in which a source has deferred or submitted its commit. k.mu must be held.
func (k *Committer) watch(j *joint) {
	if j.window.watched || !j.window.offered {
		return
	}
	j.window.watched = true
	k.watched = append(k.watched, j)
	if j.inWindow() && !k.ticking {
		k.startTicker()
	}
}

func (j *joint) inWindow() bool { return !j.closed && !j.window.ended }

func (k *Committer) startTicker() {
	k.ticking = true
	if k.ticker == nil {
		k.ticker = time.AfterFunc(windowTick, k.tick)
	} else {
		k.ticker.Reset(windowTick)
	}
}

// tick checks the windows of the watched joints.
func (k *Committer) tick() {
	k.mu.Lock()
	defer k.unlockAndWake()
	k.ticking = false
	now := k.now()
	for _, j := range k.watched {
		k.checkWindow(j, now)
	}
	k.pruneWatched()
	if slices.ContainsFunc(k.watched, (*joint).inWindow) {
		k.startTicker()
	}
}

// pruneWatched keeps only the joints that have deferred commits, or only some of their commits. k.mu must be held.
func (k *Committer) pruneWatched() {
	k.watched = slices.DeleteFunc(k.watched, func(j *joint) bool {
		incomplete := len(j.commits) > 0 && len(j.commits) < len(j.members)
		j.window.watched = len(j.deferred) > 0 || incomplete
		return !j.window.watched
	})
}

// imminent returns the number of members in the watched joints that should be complete in a moment. k.mu must be held.
func (k *Committer) imminent() (members int) {
	k.pruneWatched()
	for _, j := range k.watched {
		if j.closed || j.window.awaited {
			members += len(j.members)
		}
	}
	return members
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
