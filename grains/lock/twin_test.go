package lock_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/test/rig/seeds"
	"github.com/quern-io/quern/internal/test/rig/tier"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// twinLock is a naive model of a lock, with one entry per owner in lists that are searched
// linearly. The model follows the same rules as the real lock, but has no tokens, timers, indexes
// or records.
type twinLock struct {
	now            int64
	permits        uint32
	holders, queue []twinEntry
	deaf           map[string]bool
}

type twinEntry struct {
	owner                     string
	ttl, due                  int64
	run                       uint64
	shared, away, unconfirmed bool
	renewing                  bool // the lease began with a Renew, and has not been reloaded since
}

func (w *twinLock) admits(shared bool) bool {
	switch {
	case len(w.holders) == 0:
		return true
	case shared || w.holders[0].shared:
		return shared && w.holders[0].shared
	default:
		return len(w.holders) < int(w.permits)
	}
}

func of(list []twinEntry, owner string) int {
	return slices.IndexFunc(list, func(e twinEntry) bool { return e.owner == owner })
}

// acquire returns the immediate result of an Acquire: "held", "waits", "no" or a failure reason.
func (w *twinLock) acquire(q *quernv1.LockServiceAcquireRequest) string {
	ttl, wait := q.GetTtl().AsDuration().Milliseconds(), q.GetWait().AsDuration().Milliseconds()
	permits := max(1, q.GetPermits())
	hold := twinEntry{owner: q.GetOwner(), ttl: ttl, due: w.now + ttl, shared: q.GetShared(), run: q.GetRun()}
	if i := of(w.holders, q.GetOwner()); i >= 0 && hold.run != 0 && w.holders[i].run != 0 && hold.run != w.holders[i].run {
		return w.otherRun(q, hold, i)
	}
	i, j := of(w.holders, q.GetOwner()), of(w.queue, q.GetOwner())
	switch {
	case len(w.holders) > 0 && permits != w.permits,
		i >= 0 && w.holders[i].shared != q.GetShared(), j >= 0 && w.queue[j].shared != q.GetShared():
		return failure.InvalidField.String()
	case i >= 0:
		hold.run = min(hold.run, w.holders[i].run)
		w.holders[i] = hold
		return "held"
	case j < 0 && len(w.queue) == 0 && w.admits(q.GetShared()):
		w.permits = permits
		w.holders = append(w.holders, hold)
		return "held"
	case wait == 0:
		return "no"
	case j < 0:
		w.queue = append(w.queue, twinEntry{owner: q.GetOwner(), ttl: ttl, due: w.now + wait, shared: q.GetShared()})
		return "waits"
	default:
		w.queue[j] = twinEntry{owner: q.GetOwner(), ttl: ttl, due: w.now + wait, shared: q.GetShared()}
		return "waits"
	}
}

// otherRun models an Acquire that finds the ith hold with another run of its owner.
func (w *twinLock) otherRun(q *quernv1.LockServiceAcquireRequest, hold twinEntry, i int) string {
	earlier, samePermits := w.holders[i], max(1, q.GetPermits()) == w.permits
	switch {
	case hold.run < earlier.run:
		return failure.FencedToken.String()
	case hold.shared == earlier.shared && samePermits:
		w.holders = append(slices.Delete(w.holders, i, i+1), hold)
		return "held"
	case !samePermits && len(w.holders)+len(w.queue) > 1:
		return failure.InvalidField.String()
	default:
		w.drop(hold.owner)
		return w.acquire(q)
	}
}

// drop removes an owner's entry.
func (w *twinLock) drop(owner string) {
	gone := func(e twinEntry) bool { return e.owner == owner }
	w.holders = slices.DeleteFunc(w.holders, gone)
	w.queue = slices.DeleteFunc(w.queue, gone)
	w.promote()
}

func (w *twinLock) promote() {
	for len(w.queue) > 0 && w.admits(w.queue[0].shared) {
		e := w.queue[0]
		w.queue = w.queue[1:]
		switch {
		case e.away:
			e.unconfirmed = true
		case w.deaf[e.owner]:
			e.unconfirmed, e.due = true, w.now+min(e.ttl, 5000)
		default:
			e.due = w.now + e.ttl
		}
		w.holders = append(w.holders, e)
	}
}

// advance advances the clock and handles the deadlines in order. If deadlines are equal, the
// holders' leases end before the waiters time out.
func (w *twinLock) advance(until int64) {
	for {
		var first *twinEntry
		for _, list := range [][]twinEntry{w.holders, w.queue} {
			for i := range list {
				if e := &list[i]; e.due <= until && (first == nil || e.due < first.due) {
					first = e
				}
			}
		}
		if first == nil {
			w.now = until
			return
		}
		w.now = max(w.now, first.due)
		w.drop(first.owner)
	}
}

// reload takes the remaining time of each lease from the real lock, and fails the test if that time breaks the promise.
func (w *twinLock) reload(tb testing.TB, holders []*quernv1.LockHolder) {
	tb.Helper()
	for i := range w.holders {
		e := &w.holders[i]
		if e.unconfirmed {
			e.away, e.due = true, w.now+min(e.ttl, 5000)
			continue
		}
		due, latest := w.now+holders[i].GetTtl().AsDuration().Milliseconds(), e.due+max(e.ttl/16, 1000)
		if e.renewing {
			latest = w.now + e.ttl
		}
		if due < e.due || due > latest {
			tb.Fatalf("a reload has moved the end of %+v to %d", *e, due)
		}
		e.due, e.renewing = due, false
	}
	for i := range w.queue {
		w.queue[i].away, w.queue[i].due = true, w.now+min(w.queue[i].ttl, 5000)
	}
}

// renewed models a Renew.
func (w *twinLock) renewed(owner string, ttl int64) {
	e := &w.holders[of(w.holders, owner)]
	*e = twinEntry{owner: owner, ttl: ttl, due: w.now + ttl, shared: e.shared, run: e.run, renewing: true}
}

// This method models a ForceRelease.
func (w *twinLock) forced() {
	w.holders = nil
	w.promote()
}

// String describes the model in the format of lockSim.String, without the tokens.
func (w *twinLock) String() string {
	var b strings.Builder
	for _, e := range w.holders {
		remaining := e.due - w.now
		if e.unconfirmed {
			remaining = e.ttl
		}
		fmt.Fprintf(&b, "%s %dms shared=%v unconfirmed=%v, ", e.owner, remaining, e.shared, e.unconfirmed)
	}
	for _, e := range w.queue {
		fmt.Fprintf(&b, "| %s shared=%v away=%v", e.owner, e.shared, e.away)
	}
	return b.String()
}

func showWithoutTokens(a *quernv1.LockServiceGetResponse) string {
	var b strings.Builder
	for _, h := range a.GetHolders() {
		fmt.Fprintf(&b, "%s %dms shared=%v unconfirmed=%v, ", h.GetOwner(), h.GetTtl().AsDuration().Milliseconds(), h.GetShared(), h.GetUnconfirmed())
	}
	for _, w := range a.GetQueue() {
		fmt.Fprintf(&b, "| %s shared=%v away=%v", w.GetOwner(), w.GetShared(), w.GetAway())
	}
	return b.String()
}

// lockDuel runs random commands on a lock and on its model.
type lockDuel struct {
	*lockSim
	twin *twinLock
	r    *rand.Rand
	// the tokens seen so far, by owner
	tokens map[string]uint64
	// the highest token seen so far
	highest uint64
}

// TestLockAgainstTwin runs random commands on a lock and on a simple model, and checks that
// holders, tokens, queue and leases agree.
func TestLockAgainstTwin(t *testing.T) {
	t.Parallel()
	for owners, maxInline := range map[int]uint16{3: 0, 6: 1, 14: 0, 20: 2, 60: 12} { // with and without an index and fragments
		t.Run(fmt.Sprintf("%d owners", owners), func(t *testing.T) {
			t.Parallel()
			seed := seeds.One(t)
			d := &lockDuel{lockSim: newLockSim(t), r: rand.New(rand.NewPCG(seed, 1)), tokens: map[string]uint64{}}
			d.kind.MaxInline = maxInline
			d.lock = d.kind.New()
			d.twin = &twinLock{now: now, deaf: d.deaf}
			for range tier.Size(4000, 20_000) {
				what := d.step(fmt.Sprintf("o%d", d.r.IntN(owners)))
				d.undoTurn(fmt.Sprintf("o%d", d.r.IntN(owners)))
				d.compare(what)
				if d.r.IntN(3) == 0 {
					d.store.whole = d.r.IntN(20) == 0
					d.load()
				}
			}
			d.ends()
		})
	}
}

// undoTurn runs a random command and undoes it.
func (d *lockDuel) undoTurn(owner string) {
	commands := []proto.Message{
		acquireBy(owner, time.Second, time.Second),
		&quernv1.LockServiceAcquireRequest{Owner: owner, Ttl: seconds(time.Second), Run: 9},
		&quernv1.LockServiceReleaseRequest{Owner: owner},
		&quernv1.LockServiceForceReleaseRequest{Reason: "r"},
	}
	command := commands[d.r.IntN(len(commands))]
	undoer := d.lock.(kind.Undoer)
	undoer.Begin(d.undo)
	_, _ = undoer.Apply(d.turn(false), command, replyTo(command))
	undoer.Undo()
	d.woken = nil
}

// step runs one random command and returns its description.
func (d *lockDuel) step(owner string) string {
	d.tb.Helper()
	ttl, wait := time.Duration(1+d.r.IntN(20_000))*time.Millisecond, time.Duration(d.r.IntN(20_000))*time.Millisecond
	switch n := d.r.IntN(100); {
	case n < 45:
		q := acquireBy(owner, ttl, wait*time.Duration(min(1, d.r.IntN(4))))
		q.Shared = d.r.IntN(3) == 0
		q.Permits = uint32(d.r.IntN(3)) * uint32(d.r.IntN(2))
		d.acquire(q)
		return q.String()
	case n < 60:
		d.twin.advance(d.twin.now + wait.Milliseconds()/4)
		d.advance(time.Duration(wait.Milliseconds()/4) * time.Millisecond)
		return fmt.Sprintf("%v/4 pass", wait)
	case n < 68:
		if i := of(d.twin.holders, owner); i >= 0 && n%2 == 0 {
			ttl = time.Duration(d.twin.holders[i].ttl) * time.Millisecond
		}
		d.renew(owner, ttl)
		return "renew of " + owner
	case n < 88:
		d.release(owner)
		return "release of " + owner
	case n < 93:
		if len(d.parked) > 0 {
			owner = d.parked[d.r.IntN(len(d.parked))].GetOwner()
			d.cancels(owner)
		}
		return "cancel of " + owner
	case n < 95:
		d.deaf[owner] = !d.deaf[owner] && of(d.twin.queue, owner) < 0
		if !d.deaf[owner] && of(d.twin.queue, owner) < 0 {
			d.take(owner) // the call was woken but not resumed
		}
		return "deaf: " + owner
	case n < 98:
		d.reload()
		d.twin.reload(d.tb, d.get().GetHolders())
		return "reload"
	default:
		d.twin.forced()
		if err := d.call(&quernv1.LockServiceForceReleaseRequest{Reason: "r"}, &quernv1.LockServiceForceReleaseResponse{}); err != nil {
			d.tb.Fatal(err)
		}
		return "force"
	}
}

// acquire makes a request, often for a run of a handler. The scenarios cover the runs that wait.
func (d *lockDuel) acquire(q *quernv1.LockServiceAcquireRequest) {
	d.tb.Helper()
	owner := q.GetOwner()
	if of(d.twin.queue, owner) < 0 && d.r.IntN(2) == 0 {
		q.Run, q.Wait = 1+d.r.Uint64N(4), nil
	}
	var earlier uint64
	if i := of(d.twin.holders, owner); i >= 0 {
		earlier = d.twin.holders[i].run
	}
	token, holds := d.tokenOf(owner)
	want := d.twin.acquire(q)
	a := &quernv1.LockServiceAcquireResponse{}
	if got := d.heard(a, d.call(q, a)); got != want {
		d.tb.Fatalf("%v: %s, want %s", q, got, want)
	}
	takesOver := earlier != 0 && q.GetRun() > earlier
	if holds && a.GetHeld() && takesOver == (a.GetToken() == token) {
		d.tb.Fatalf("%v: token %d after token %d of run %d", q, a.GetToken(), token, earlier)
	}
}

func (d *lockDuel) heard(a *quernv1.LockServiceAcquireResponse, err error) string {
	var e *failure.Error
	switch {
	case errors.As(err, new(*kind.Parked)):
		return "waits"
	case errors.As(err, &e):
		return e.Reason.String()
	case a.GetHeld():
		return "held"
	default:
		return "no"
	}
}

// tokenOf returns an owner's current token, or a stale token if the owner does not hold the lock.
func (d *lockDuel) tokenOf(owner string) (token uint64, holds bool) {
	for _, h := range d.get().GetHolders() {
		if h.GetOwner() == owner {
			return h.GetToken(), true
		}
	}
	return d.r.Uint64N(d.highest + 1), false
}

func (d *lockDuel) renew(owner string, ttl time.Duration) {
	d.tb.Helper()
	token, holds := d.tokenOf(owner)
	a := &quernv1.LockServiceRenewResponse{}
	err := d.call(&quernv1.LockServiceRenewRequest{Token: token, Ttl: seconds(ttl)}, a)
	switch {
	case err == nil:
		d.twin.renewed(a.GetOwner(), ttl.Milliseconds())
	case holds || !errors.Is(err, failure.NotHolder):
		d.tb.Fatalf("renew of %s: %v", owner, err)
	}
}

func (d *lockDuel) release(owner string) {
	d.tb.Helper()
	q := &quernv1.LockServiceReleaseRequest{Owner: owner}
	token, holds := d.tokenOf(owner)
	if holds {
		q = &quernv1.LockServiceReleaseRequest{Token: token}
	}
	has := holds || of(d.twin.queue, owner) >= 0
	err := d.call(q, &quernv1.LockServiceReleaseResponse{})
	if (err == nil) != has || err != nil && !errors.Is(err, failure.NotHolder) {
		d.tb.Fatalf("release of %s: %v", owner, err)
	}
	if has {
		d.twin.drop(owner)
	}
}

func (d *lockDuel) cancels(owner string) {
	d.tb.Helper()
	d.cancel(owner)
	i := of(d.twin.holders, owner)
	if of(d.twin.queue, owner) >= 0 || i >= 0 && d.twin.holders[i].unconfirmed {
		d.twin.drop(owner)
	}
}

// compare checks the lock against its model and against the invariants of every lock.
func (d *lockDuel) compare(what string) {
	d.tb.Helper()
	a := d.get()
	if got, want := showWithoutTokens(a), d.twin.String(); got != want {
		d.tb.Fatalf("after %s:\n%s, want\n%s", what, got, want)
	}
	seen := map[string]uint64{}
	for _, h := range a.GetHolders() {
		if h.GetToken() != d.tokens[h.GetOwner()] && h.GetToken() <= d.highest {
			d.tb.Fatalf("after %s: %v holds by an old token, %d was granted", what, h, d.highest)
		}
		if h.GetShared() != a.GetHolders()[0].GetShared() || !h.GetShared() && len(a.GetHolders()) > int(a.GetPermits()) {
			d.tb.Fatalf("after %s: held together: %v", what, a)
		}
		seen[h.GetOwner()] = h.GetToken()
	}
	for _, token := range seen {
		d.highest = max(d.highest, token)
	}
	d.tokens = seen
	for _, q := range d.parked {
		heapIndex := slices.IndexFunc(a.GetQueue(), func(w *quernv1.LockWaiter) bool { return w.GetOwner() == q.GetOwner() })
		if heapIndex < 0 && !d.deaf[q.GetOwner()] {
			d.tb.Fatalf("after %s: %s waits and was forgotten", what, q.GetOwner())
		}
	}
}

// ends advances the clock until every lease and every wait has ended.
func (d *lockDuel) ends() {
	d.tb.Helper()
	d.advance(48 * time.Hour)
	if a := d.get(); a.GetHeld() || a.GetWaiters() > 0 || len(d.record()) > 0 {
		d.tb.Errorf("two days later: %v", a)
	}
	for _, q := range d.parked {
		if !d.deaf[q.GetOwner()] {
			d.tb.Errorf("%s was forgotten", q.GetOwner())
		}
	}
}
