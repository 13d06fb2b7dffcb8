package spec

import (
	"errors"
	"fmt"
	"hash/maphash"
	"maps"
	"slices"
	"strings"
)

// maxWorlds limits the worlds that one search visits.
const maxWorlds = 20_000

// ErrTooManyOrders means that a program does so much at once that the model cannot follow all orders. It says
// nothing about the engine.
var ErrTooManyOrders = errors.New("spec: too many orders of events")

// A Model holds the worlds that explain all that a test has observed. A test reports its requests, their replies
// and its other acts in the order in which they happened. After an error, the Model is useless.
//
// A copy of a Model is a backup: it is not affected by later calls on the original.
type Model struct{ worlds []*world }

// New returns the model of an empty cluster that runs release 1, at the hour 0.
func New() Model { return Model{[]*world{{release: 1}}} }

// Call reports that a client has sent a call. The ticket is positive, and identifies the request.
func (m *Model) Call(ticket int, c *Call) {
	m.change(func(w *world) {
		r := request{id: fmt.Sprint("ticket ", ticket), call: c}
		// Every retry has the ID of the first call, except in another cluster if the call has no intent log.
		if c.IdempotencyKey != "" && c.uses(Slow) {
			r.id = fmt.Sprint(w.cluster, c.keeper(), " ", c.IdempotencyKey)
			if log, stored := w.grain(c.keeper()).results[c.logName()]; stored && log.reply != Purged {
				r.id = string(log.reply)
			}
		}
		w.requests[ticket] = r
	})
}

// Query is like Call, for the part of a query that concerns the grain with the given key.
func (m *Model) Query(ticket int, q Query, key string) {
	m.change(func(w *world) { w.requests[ticket] = request{query: q, key: key} })
}

// Return reports the reply to a request. It fails if the reply is impossible.
func (m *Model) Return(ticket int, got Reply) error {
	replied := func(w *world) bool { return w.replies[ticket] != "" }
	if err := m.search(replied, replied); err != nil {
		return err
	}
	return m.expect(got, func(w *world) Reply {
		reply := w.replies[ticket]
		delete(w.replies, ticket)
		return reply
	})
}

// Abandon reports that a call has ended with an unknown outcome, and is not repeated.
func (m *Model) Abandon(ticket int) {
	m.change(func(w *world) {
		delete(w.replies, ticket)
		if r, pending := w.requests[ticket]; pending {
			r.abandoned = true
			w.requests[ticket] = r
		}
	})
}

// Disturb reports that faults may happen from now until the next Settle.
func (m *Model) Disturb() { m.change(func(w *world) { w.faulty = true }) }

// Settle reports that all that could happen has happened.
func (m *Model) Settle() error {
	settled := func(w *world) bool { return len(w.events()) == 0 }
	err := m.search(settled, settled)
	m.change(func(w *world) {
		w.faulty = false
		w.rolling = false
		for key, g := range w.grains {
			if g.lingers {
				g = w.edit(key)
				g.lingers, g.lastState = false, State{}
			}
		}
	})
	return err
}

// Pass reports that time has jumped ahead.
func (m *Model) Pass(hours int) error {
	err := m.drift()
	m.change(func(w *world) { w.hour += hours })
	return err
}

// Pause reports that the settled grains have been paused or resumed.
func (m *Model) Pause(paused bool) { m.change(func(w *world) { w.paused = paused }) }

// Upgrade reports that one node after another gets the given release. All have it by the next Settle.
func (m *Model) Upgrade(release int) {
	m.change(func(w *world) {
		w.release = release
		w.rolling = true
	})
}

// Import reports that the grains have been imported into a new cluster.
func (m *Model) Import() { m.change(func(w *world) { w.cluster++ }) }

// Rewind reports that a backup of the settled grains has been restored. The clock and the release stay as they are.
func (m *Model) Rewind(backup Model) {
	present := m.worlds[0]
	m.worlds = backup.worlds
	m.change(func(w *world) {
		w.hour = present.hour
		w.release = present.release
		w.paused = present.paused
	})
}

// Checked reports whether the type check has found values in a place. It fails if that is impossible.
func (m *Model) Checked(p Place, found bool) error {
	if err := m.drift(); err != nil {
		return err
	}
	return m.expect(Reply(fmt.Sprint(found)), func(w *world) Reply { return Reply(fmt.Sprint(w.stores(p))) })
}

// change changes all worlds.
func (m *Model) change(e event) {
	var changed []*world
	for _, w := range m.worlds {
		changed = append(changed, w.after(e)...)
	}
	m.worlds = changed
}

// drift adds the worlds that any number of events lead to.
func (m *Model) drift() error {
	return m.search(func(*world) bool { return true }, func(*world) bool { return false })
}

// expect keeps the worlds in which an observation has the given result.
func (m *Model) expect(got Reply, observe func(*world) Reply) error {
	allowed := make(map[string]bool)
	matching := make(map[*world]bool)
	m.change(func(w *world) {
		want := observe(w)
		allowed[string(want)] = true
		matching[w] = want == got
	})
	m.worlds = slices.DeleteFunc(m.worlds, func(w *world) bool { return !matching[w] })
	if len(m.worlds) == 0 {
		return fmt.Errorf("got  %s\nwant %s", got, strings.Join(slices.Sorted(maps.Keys(allowed)), "\nor   "))
	}
	return nil
}

// search lets events happen in every order, until the worlds that end a path. It keeps the worlds that are wanted.
func (m *Model) search(wanted, ends func(*world) bool) error {
	visited := make(map[uint64]bool)
	open := slices.Clone(m.worlds)
	m.worlds = nil
	for len(open) > 0 {
		w := open[len(open)-1]
		open = open[:len(open)-1]
		digest := w.digest()
		if visited[digest] {
			continue
		}
		visited[digest] = true
		if len(visited) > maxWorlds {
			return ErrTooManyOrders
		}
		if wanted(w) {
			m.worlds = append(m.worlds, w)
		}
		if ends(w) {
			continue
		}
		for _, e := range w.events() {
			open = append(open, w.after(e)...)
		}
	}
	if len(m.worlds) == 0 {
		return errors.New("spec: the program never gets there, because its slow handlers wait for each other")
	}
	return nil
}

// after returns the worlds that an event can lead to. It runs the event once for each sequence of choices.
func (w *world) after(e event) (outcomes []*world) {
	for plans := [][]bool{nil}; len(plans) > 0; plans = plans[1:] {
		plan := plans[0]
		made := 0
		next := w.clone()
		next.either = func() bool {
			if made == len(plan) {
				plans = append(plans, append(slices.Clone(plan), true))
				plan = append(plan, false)
			}
			made++
			return plan[made-1]
		}
		e(next)
		next.either = nil
		outcomes = append(outcomes, next)
	}
	return outcomes
}

var seed = maphash.MakeSeed()

// digest returns a hash of all that differs between the worlds of one Model. Scripts count by their addresses.
func (w *world) digest() uint64 {
	var h maphash.Hash
	h.SetSeed(seed)
	fmt.Fprint(&h, w.requests, w.replies, w.jobs, w.observed)
	sum := h.Sum64()
	for key, g := range w.grains {
		if g.digest == 0 {
			h.Reset()
			fmt.Fprint(&h, key, *g)
			g.digest = h.Sum64()
		}
		sum += g.digest
	}
	return sum
}
