package consul

import (
	"context"
	"slices"
	"strings"

	"github.com/hashicorp/consul/api"

	"github.com/quern-io/quern/cluster"
)

// nearAgent makes Consul sort members by their distance from the agent. The order is
// irrelevant, but only the servers can compute the distances, so asking for this order forces
// the agent to forward the query to the servers. Without this option, an agent of Consul 1.10
// or later serves a blocking query from its local view (use_streaming_backend), however stale
// that view is and whatever consistency mode was requested.
const nearAgent = "_agent"

// Members implements cluster.Membership.
func (a *Authority) Members(ctx context.Context, w cluster.Watch) (cluster.Members, error) {
	const what = "read the members"
	var entries []*api.ServiceEntry
	a.mu.Lock()
	id, session := a.id, a.session
	a.mu.Unlock()
	index, fell, err := a.watch(ctx, w, func(q *api.QueryOptions) (meta *api.QueryMeta, err error) {
		q.Near = nearAgent
		entries, meta, err = a.api.Health().Service(a.service(), "", false, q)
		return meta, err
	})
	if err != nil {
		return cluster.Members{}, classify(what, needsService, err)
	}
	isSelf := func(e *api.ServiceEntry) bool { return e.Service.ID == id }
	if session != "" && !slices.ContainsFunc(entries, isSelf) && a.exists(ctx, session) {
		return cluster.Members{}, classify(what, needsService, errHidden)
	}
	return cluster.Members{List: membersOf(entries), Index: index, IndexReset: fell}, nil
}

// exists reports whether a session exists. A session ends with its member. So if the session
// exists but the member is not listed, the token lacks permission to see the member. Old versions
// of Consul do not report the missing permission.
func (a *Authority) exists(ctx context.Context, s cluster.Session) bool {
	ctx, cancel := a.bounded(ctx)
	defer cancel()
	entry, meta, err := a.api.Session().Info(string(s), query(ctx))
	return checkRead(meta, err) == nil && entry != nil
}

// Sessions implements cluster.Membership. Each session is named after its member's service
// instance.
func (a *Authority) Sessions(ctx context.Context) (map[cluster.Incarnation]bool, error) {
	const what = "read the sessions"
	ctx, cancel := a.bounded(ctx)
	defer cancel()
	entries, meta, err := a.api.Session().List(query(ctx))
	if err := checkRead(meta, err); err != nil {
		return nil, classify(what, needsSessions, err)
	}
	alive := make(map[cluster.Incarnation]bool, len(entries))
	for _, entry := range entries {
		at := len(entry.Name) - len(cluster.Incarnation{}.String())
		if at < 0 || !strings.HasPrefix(entry.Name, a.service()+"-") {
			continue
		}
		if incarnation, err := cluster.ParseIncarnation(entry.Name[at:]); err == nil {
			alive[incarnation] = true
		}
	}
	return alive, nil
}
