package postgres

import (
	"cmp"
	"encoding/json"
	"slices"
)

// firstServer is the name of the server on which a store was created.
const firstServer = "main"

// The states of a server in the list.
const (
	active   = "active"
	draining = "draining"
	removed  = "removed" // the entry remains, because rows in the table of homes may name the server
)

// A list names the servers of a store, and says where each shard should be. Every server has a copy,
// and the copy with the highest version is the current one.
type list struct {
	Version int64   `json:"-"`
	Servers []entry `json:"servers"`
	// Homes holds the name of the planned home of each shard.
	Homes []string `json:"homes"`
}

// An entry describes one server in a list.
type entry struct {
	Name  string `json:"name"`
	URL   string `json:"url"` // contains no password
	State string `json:"state"`
}

// firstList returns the list of a store that has one server.
func firstList(url string, shards uint32) list {
	return list{Servers: []entry{{firstServer, url, active}}, Homes: slices.Repeat([]string{firstServer}, int(shards))}
}

// encode returns v as JSON.
func encode[T list | map[string]int64](v T) string {
	text, _ := json.Marshal(v) // strings and integers can always be encoded
	return string(text)
}

// next returns a copy of l with the next version.
func (l list) next() list {
	return list{Version: l.Version + 1, Servers: slices.Clone(l.Servers), Homes: slices.Clone(l.Homes)}
}

// entry returns nil if the list has no such server.
func (l list) entry(name string) *entry {
	if i := slices.IndexFunc(l.Servers, func(e entry) bool { return e.Name == name }); i >= 0 {
		return &l.Servers[i]
	}
	return nil
}

// isRemoved reports whether the list records that the named server was removed.
func (l list) isRemoved(name string) bool {
	e := l.entry(name)
	return e != nil && e.State == removed
}

// in returns the names of the servers that are in one of the given states.
func (l list) in(states ...string) (names []string) {
	for _, e := range l.Servers {
		if slices.Contains(states, e.State) {
			names = append(names, e.Name)
		}
	}
	return names
}

// keeper returns the server on which the next version is written first. Each version has one keeper,
// so two processes cannot create different lists with the same version.
func (l list) keeper() string { return l.in(active)[0] }

func (l list) valid(shards uint32) bool {
	names := l.in(active)
	return len(l.Homes) == int(shards) && len(l.in(active, draining)) <= maxServers &&
		!slices.ContainsFunc(l.Homes, func(name string) bool { return !slices.Contains(names, name) })
}

// balance plans equal numbers of shards for the active servers, and changes as few homes as possible.
func (l list) balance() {
	names, load := l.in(active), l.load()
	slices.SortStableFunc(names, func(a, b string) int { return cmp.Compare(load[b], load[a]) })
	room := make(map[string]int, len(names))
	for i, name := range names {
		room[name] = len(l.Homes) / len(names)
		if i < len(l.Homes)%len(names) {
			room[name]++
		}
	}
	for shard, name := range l.Homes {
		if room[name] == 0 {
			l.Homes[shard] = ""
			continue
		}
		room[name]--
	}
	l.rehome()
}

// rehome plans the least loaded active server for each shard that is not planned for an active server.
func (l list) rehome() {
	names, load := l.in(active), l.load()
	for shard, name := range l.Homes {
		if !slices.Contains(names, name) {
			l.Homes[shard] = slices.MinFunc(names, func(a, b string) int { return cmp.Compare(load[a], load[b]) })
			load[l.Homes[shard]]++
		}
	}
}

// byOwner chooses again which shards change their homes since an earlier list, and keeps the number of
// shards on each server. It takes one owner after another and fills one server after another, so that
// an owner's shards end up on few servers, and the nodes have to exchange few shards afterwards. Before
// that, a server that gains shards gets those that it still has; homes names each shard's current server.
func (l list) byOwner(earlier list, owners, homes []string) {
	gain := l.load()
	order := make([]int, len(l.Homes))
	for shard, name := range earlier.Homes {
		gain[name]--
		order[shard], l.Homes[shard] = shard, name
	}
	for shard, home := range homes {
		if from := l.Homes[shard]; gain[from] < 0 && gain[home] > 0 {
			l.Homes[shard] = home
			gain[from]++
			gain[home]--
		}
	}
	slices.SortStableFunc(order, func(a, b int) int { return cmp.Compare(owners[a], owners[b]) })
	for _, shard := range order {
		if from := l.Homes[shard]; gain[from] < 0 {
			to := l.Servers[slices.IndexFunc(l.Servers, func(e entry) bool { return gain[e.Name] > 0 })].Name
			l.Homes[shard] = to
			gain[from]++
			gain[to]--
		}
	}
}

// load returns the number of shards that are planned for each server.
func (l list) load() map[string]int {
	load := make(map[string]int)
	for _, name := range l.Homes {
		load[name]++
	}
	return load
}
