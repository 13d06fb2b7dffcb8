package controller

import (
	"slices"
	"sync"
	"time"

	"github.com/quern-io/quern/cluster"
)

// Cause is the reason why a shard moved to a node.
type Cause string

// The causes.
const (
	Balanced Cause = "balance" // the previous owner had more than its share
	Drained  Cause = "drain"   // the previous owner was drained or stopped
	Lost     Cause = "lost"    // the previous owner lost the shard without handing it over
	Started  Cause = "start"   // the shard had no owner when this node started
)

// arriveTogether is the time window within which shards with the same previous owner and cause
// count as one arrival.
const arriveTogether = 5 * time.Second

// Arrival is a group of shards that moved to this node together.
type Arrival struct {
	Shards []uint32
	// From is the name of the shards' previous owner, or "" if the shards had no owner.
	From string
	Why  Cause
	At   time.Time
}

// arrivals records how this node got each shard. It is safe for concurrent use.
type arrivals struct {
	mu     sync.Mutex
	shards []shardPast
	latest []*Arrival // recent arrivals; their Shards are not set
}

type shardPast struct {
	// name is the name of the last member, other than this node, that was seen to own the shard.
	// The name is cleared when the shard moves to this node.
	name     string
	draining bool
	arrival  *Arrival
}

// observe records the owners of the shards that are on other nodes.
func (a *arrivals) observe(v *View) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for shard, at := range v.owners {
		if at >= 0 && v.Members[at].Incarnation != v.Self.Incarnation {
			m, past := &v.Members[at], &a.shards[shard]
			past.name, past.draining = m.Name, m.State == cluster.Draining
		}
	}
}

// served records that this node has started to serve a shard. If this node was also the shard's
// previous owner, the shard does not count as having moved.
func (a *arrivals) served(shard uint32, handedOver bool, now time.Time) {
	a.mu.Lock()
	defer a.mu.Unlock()
	past, why := &a.shards[shard], Lost
	switch {
	case past.draining:
		why = Drained
	case handedOver:
		why = Balanced
	case past.name == "" && past.arrival != nil:
		return
	case past.name == "":
		why = Started
	}
	a.latest = slices.DeleteFunc(a.latest, func(l *Arrival) bool { return now.Sub(l.At) > arriveTogether })
	at := slices.IndexFunc(a.latest, func(l *Arrival) bool { return l.From == past.name && l.Why == why })
	if at < 0 {
		at, a.latest = len(a.latest), append(a.latest, &Arrival{From: past.name, Why: why, At: now})
	}
	*past = shardPast{arrival: a.latest[at]}
}

// Arrivals reports how this node got the shards that it owns, most recent first.
func (ctl *Controller) Arrivals() []Arrival {
	a, v := &ctl.arrivals, ctl.View()
	a.mu.Lock()
	defer a.mu.Unlock()
	var all []Arrival
	positions := make(map[*Arrival]int)
	for shard, route := range v.Shards {
		if route.Member != v.Self.Incarnation || a.shards[shard].arrival == nil {
			continue
		}
		of := a.shards[shard].arrival
		at, known := positions[of]
		if !known {
			at, positions[of], all = len(all), len(all), append(all, *of)
		}
		all[at].Shards = append(all[at].Shards, uint32(shard))
	}
	slices.SortStableFunc(all, func(x, y Arrival) int { return y.At.Compare(x.At) })
	return all
}
