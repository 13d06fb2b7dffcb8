package live

import (
	"slices"
	"time"

	"github.com/quern-io/quern/keyspace"
)

const (
	// presenceGrace is how long a user stays present without a poll. It bridges two polls, and a reconnect.
	presenceGrace = 3 * time.Second
	// gatherTime is how long the new owner of a grain waits for its watchers, before it lists them.
	gatherTime = 2 * time.Second
	// reconnectTime is the time after a shard's move or restart in which new watches may stand for lost ones.
	reconnectTime = 5 * time.Second
	// maxWatchers limits the result of Watchers.
	maxWatchers = 10_000
)

// roomKey names a query method of a grain.
type roomKey struct{ kind, key, method string }

// room holds the users who watch a query method of a grain. Queries.mu guards all rooms and visitors.
type room struct {
	key      roomKey
	visitors map[string]*visitor // never empty; the anonymous watchers are the user ""
	opened   time.Time
	// moved is set if a watcher has arrived with a reply from elsewhere, so that others are probably on their way.
	moved bool
}

// visitor is a user in a room. Invariant: it is in Queries.leaving exactly while it has no polls.
type visitor struct {
	room  *room
	user  string
	polls int
}

// arrive counts a poll. The argument resumes says whether its watcher already has a reply.
func (qs *Queries) arrive(key roomKey, user string, resumes bool) *visitor {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	r := qs.rooms[key]
	if r == nil {
		r = &room{key: key, visitors: make(map[string]*visitor), opened: time.Now()}
		qs.rooms[key] = r
	}
	v := r.visitors[user]
	if v == nil {
		v = &visitor{room: r, user: user}
		r.visitors[user] = v
		r.moved = r.moved || resumes
		qs.touch(qs.sources[sourceID{room: key}])
	}
	v.polls++
	delete(qs.leaving, v)
	return v
}

// depart reverses arrive.
func (qs *Queries) depart(v *visitor) {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	v.polls--
	if v.polls == 0 {
		qs.leaving[v] = qs.cfg.Now().Add(presenceGrace)
	}
}

// removeAbsent removes the visitors whose grace has ended. qs.mu must be held.
func (qs *Queries) removeAbsent() {
	for v, at := range qs.leaving {
		if qs.cfg.Now().Before(at) {
			continue
		}
		delete(qs.leaving, v)
		delete(v.room.visitors, v.user)
		if len(v.room.visitors) == 0 {
			delete(qs.rooms, v.room.key)
		}
		qs.touch(qs.sources[sourceID{room: v.room.key}])
	}
}

// watchers returns the users in a room. If wait is positive, the list may be incomplete for that long.
func (qs *Queries) watchers(key roomKey) (users []string, wait time.Duration) {
	users = []string{} // is not null in JSON
	qs.mu.Lock()
	if r := qs.rooms[key]; r != nil {
		for user := range r.visitors {
			if user != "" {
				users = append(users, user)
			}
		}
		if !qs.hub.cfg.Unpaced {
			wait = r.gathersFor(qs.hub.Table(keyspace.Shard(key.key, uint32(len(qs.hub.tables)))).inherited.Load())
		}
	}
	qs.mu.Unlock()
	slices.Sort(users)
	return users[:min(len(users), maxWatchers)], wait
}

// gathersFor returns how much longer the room waits for the watchers of an earlier owner. inherited is as in Table.
func (r *room) gathersFor(inherited *time.Time) time.Duration {
	switch {
	case inherited != nil && r.opened.Before(*inherited):
		return gatherTime - time.Since(*inherited)
	case r.moved, inherited != nil && r.opened.Sub(*inherited) < reconnectTime:
		return gatherTime - time.Since(r.opened)
	default:
		return 0
	}
}

// Inherit reports that this node begins to serve a shard that may have had watchers before.
func (tb *Table) Inherit() { tb.inherited.Store(new(time.Now())) }
