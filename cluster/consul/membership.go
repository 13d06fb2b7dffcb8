package consul

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/quern-io/quern/cluster"
)

const (
	// deregisterAfter is how long Consul keeps listing a member whose check is failing. The value
	// is the minimum that Consul accepts.
	deregisterAfter = time.Minute
	// agentCheck is the health check of the machine's agent, and fails if the whole machine is
	// gone. The member's own check cannot detect that failure, because that check is run by the
	// agent, which is gone along with the machine.
	agentCheck = "serfHealth"
	// An agent syncs a new check to the servers asynchronously, so Join retries with a backoff
	// that grows from joinFirst to joinLast.
	joinFirst, joinLast = 10 * time.Millisecond, 250 * time.Millisecond
	// nearAgent makes Consul sort members by their distance from the agent. The order is
	// irrelevant, but only the servers can compute the distances, so asking for this order forces
	// the agent to forward the query to the servers. Without this option, an agent of Consul 1.10
	// or later serves a blocking query from its local view (use_streaming_backend), however stale
	// that view is and whatever consistency mode was requested.
	nearAgent = "_agent"
)

// The metadata keys under which a service instance stores the fields of its member.
const (
	metaNode        = "node"
	metaIncarnation = "incarnation"
	metaHTTP        = "http"
	metaProtocol    = "protocol"
	metaState       = "state"
	metaFeatures    = "features"
	metaKinds       = "kinds" // followed by the number of the part, starting at 0
)

// Consul accepts 64 metadata values of at most 512 bytes each. If the list of a member's kinds is
// too long for these limits, the remaining kinds are omitted.
const (
	maxMetaBytes = 512
	maxKindParts = 32
)

func (a *Authority) service() string { return "quern-" + a.cluster }

// instance returns the ID of a member's service instance. The ID of the instance's check is this
// ID with a prefix. The ID is used in URL paths, so special characters are replaced. The ID
// remains unique after the replacement, because it contains the incarnation.
func (a *Authority) instance(m cluster.Member) string {
	name := strings.Map(func(r rune) rune {
		if r < 0x80 && (r == '-' || r == '.' || r == '_' || '0' <= r && r <= '9' || 'a' <= r|0x20 && r|0x20 <= 'z') {
			return r
		}
		return '_'
	}, m.Name)
	return fmt.Sprintf("%s-%s-%s", a.service(), name, m.Incarnation)
}

// Join implements cluster.Membership.
func (a *Authority) Join(ctx context.Context, m cluster.Member, lockDelay time.Duration) (cluster.Session, error) {
	ctx, cancel := a.bounded(ctx)
	defer cancel()
	id := a.instance(m)
	// Set the ID before the call, because Leave must undo the registration even if the outcome of
	// the call is unknown.
	a.mu.Lock()
	again := a.id == id
	a.id = id
	a.mu.Unlock()
	var (
		stands bool
		err    error
	)
	if again {
		stands, err = a.resume(ctx, m)
	}
	if err == nil && !stands {
		err = a.register(ctx, "register as a member", func(self *cluster.Member) { *self = m })
	}
	if err != nil {
		return "", err
	}
	session, err := a.openSession(ctx, id, lockDelay)
	if err != nil {
		return "", err
	}
	a.noteRenewal(session)
	return session, nil
}

// resume marks the check of an earlier registration as passing, and reports whether that
// registration still stands: the agent knows it, and the servers list the member as m describes it.
// A registration makes the agent write to its disk and to the servers while the agent holds a lock
// that every health check needs. So if all members registered again after an overload had ended
// their sessions, they would prolong that overload.
func (a *Authority) resume(ctx context.Context, m cluster.Member) (stands bool, err error) {
	const what = "check the member's registration"
	id := a.instance(m)
	switch err := a.updateCheck(ctx, id); {
	case err == nil:
	case unknownCheck(err), denied(err): // a registration replaces a token that is no longer valid
		return false, nil
	default:
		return false, classify(what, needsService, err)
	}
	q := query(ctx)
	q.Filter = fmt.Sprintf("Service.ID == %q", id)
	entries, meta, err := a.api.Health().Service(a.service(), "", false, q)
	if err == nil {
		err = checkLeader(meta)
	}
	if err != nil && !denied(err) {
		return false, classify(what, needsService, err)
	}
	m.Passing = true
	if !slices.Contains(membersOf(entries), m) {
		return false, nil
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.self = m // the response to the earlier registration may have been lost
	return true, nil
}

func (a *Authority) registration(m cluster.Member) (*api.AgentServiceRegistration, error) {
	host, text, err := net.SplitHostPort(m.Addr)
	if err != nil {
		return nil, fmt.Errorf("cluster/consul: address of member %s: %w", m.Name, err)
	}
	port, err := strconv.ParseUint(text, 10, 16)
	if err != nil {
		return nil, fmt.Errorf("cluster/consul: address of member %s: %w", m.Name, err)
	}
	id := a.instance(m)
	registration := &api.AgentServiceRegistration{
		ID: id, Name: a.service(), Address: host, Port: int(port),
		Meta: map[string]string{
			metaNode: m.Name, metaIncarnation: m.Incarnation.String(), metaHTTP: m.HTTP,
			metaProtocol: strconv.FormatUint(uint64(m.Protocol), 10),
		},
		Check: &api.AgentServiceCheck{
			CheckID: checkID(id), TTL: a.checkTTL.String(), Status: api.HealthPassing,
			DeregisterCriticalServiceAfter: deregisterAfter.String(),
		},
	}
	if m.State != "" {
		registration.Meta[metaState] = string(m.State)
	}
	if m.Features != "" {
		registration.Meta[metaFeatures] = string(m.Features)
	}
	for i, kinds := 0, m.Kinds; kinds != "" && i < maxKindParts; i++ {
		part := kinds[:min(len(kinds), maxMetaBytes)]
		registration.Meta[metaKinds+strconv.Itoa(i)] = part
		kinds = kinds[len(part):]
	}
	return registration, nil
}

// Announce implements cluster.Membership. It registers the member again with new metadata. The
// agent keeps the passing check, so the session survives. Registering must not bring back a member
// that has been removed in the meantime. So Announce first marks the check as passing, which
// returns an error if the member has been removed.
func (a *Authority) Announce(ctx context.Context, s cluster.Session, state cluster.State) error {
	const what = "announce the node's state"
	ctx, cancel := a.bounded(ctx)
	defer cancel()
	a.mu.Lock()
	id := a.id
	a.mu.Unlock()
	if s == "" || id == "" {
		return noSession(what)
	}
	if err := a.passCheck(ctx, id); err != nil {
		return err
	}
	return a.register(ctx, what, func(self *cluster.Member) { self.State = state })
}

// register applies the given function to the member as it was last registered, and registers the
// result.
func (a *Authority) register(ctx context.Context, what string, change func(self *cluster.Member)) error {
	a.registering.Lock()
	defer a.registering.Unlock()
	a.mu.Lock()
	m := a.self
	a.mu.Unlock()
	change(&m)
	registration, err := a.registration(m)
	if err != nil {
		return err
	}
	token := ""
	ctx = context.WithValue(ctx, tokenUsed{}, &token)
	err = a.api.Agent().ServiceRegisterOpts(registration, api.ServiceRegisterOpts{}.WithContext(ctx))
	if err == nil {
		a.mu.Lock()
		a.self, a.as = m, token
		a.mu.Unlock()
	}
	return classify(what, needsService, err)
}

// renewRegistration registers the member again if the token has changed. The agent keeps the token
// from the registration, and can report the member's failure to the servers only while that token
// is valid.
func (a *Authority) renewRegistration(ctx context.Context) error {
	a.mu.Lock()
	as := a.as
	a.mu.Unlock()
	if a.token == nil || !a.token.isNew(as) {
		return nil
	}
	err := a.register(ctx, "register with the new token", func(*cluster.Member) {})
	a.mu.Lock()
	renewed := a.as != as
	a.mu.Unlock()
	if renewed {
		a.log.InfoContext(ctx, "using the new Consul token")
	}
	return err
}

func checkID(instance string) string { return "check-" + instance }

// openSession opens a session, retrying until the servers know the member's check and see that the
// check is passing.
func (a *Authority) openSession(ctx context.Context, id string, lockDelay time.Duration) (cluster.Session, error) {
	entry := &api.SessionEntry{
		Name: id, TTL: cluster.SessionTTL.String(), LockDelay: lockDelay, Behavior: api.SessionBehaviorRelease,
		NodeChecks: []string{agentCheck}, ServiceChecks: []api.ServiceCheck{{ID: checkID(id), Namespace: a.scope.namespace}},
	}
	var at []string // the agents at which the member was registered before the last attempt
	for wait := joinFirst; ; wait = min(2*wait, joinLast) {
		session, _, err := a.api.Session().Create(entry, write(ctx))
		if err == nil {
			return cluster.Session(session), nil
		}
		if len(at) > 0 && contains(err, msgCheckMissing) {
			return "", fmt.Errorf("cluster/consul: open a session: %w: %w: %w", cluster.ErrUnreachable, severalAgents(at), err)
		}
		if !contains(err, msgCheckMissing) && !contains(err, msgCheckCritical) {
			return "", classify("open a session", needsSessions, err)
		}
		if ended := sleep(ctx, wait); ended != nil {
			return "", classify("open a session", needsSessions, fmt.Errorf("%w: %w", ended, err))
		}
		// Marking the check as passing makes the agent sync the check to the servers, and keeps
		// the check from expiring between attempts.
		if err := a.passCheck(ctx, id); err != nil {
			return "", err
		}
		if wait == joinLast { // by now the servers should know the check, unless the requests go to different agents
			at = a.agentsOf(ctx, id)
		}
	}
}

// KeepAlive implements cluster.Membership.
func (a *Authority) KeepAlive(ctx context.Context, s cluster.Session) error {
	ctx, cancel := a.bounded(ctx)
	defer cancel()
	a.mu.Lock()
	id := a.id
	due := a.session != s || time.Since(a.renewed) >= cluster.SessionTTL/2
	a.mu.Unlock()
	if id == "" || s == "" {
		return fmt.Errorf("cluster/consul: keep alive: %w: this node has not joined the cluster", cluster.ErrSessionLost)
	}
	// Mark the check as passing first. The agent handles this request by itself, so the request
	// may succeed even if the servers are down.
	err := a.passCheck(ctx, id)
	if errors.Is(err, cluster.ErrSeveralAgents) {
		// Only the servers know whether the session has ended because requests went to the wrong
		// agent, so ask the servers.
		if renewed := a.renew(ctx, s); errors.Is(renewed, cluster.ErrSessionLost) {
			return fmt.Errorf("%w: %w", renewed, err)
		}
	}
	if err != nil {
		return err
	}
	if due {
		if err = a.renew(ctx, s); err == nil {
			a.noteRenewal(s)
		}
	}
	if err == nil {
		err = a.renewRegistration(ctx)
	}
	if err != nil && ctx.Err() != nil {
		return fmt.Errorf("%w: %w", cluster.ErrOnlyChecked, err)
	}
	return err
}

// renew renews a session. It avoids the library's method, which hides Consul's error message. A
// 404 may come from a proxy or from a newly elected leader, so renew then checks whether the
// session exists.
func (a *Authority) renew(ctx context.Context, s cluster.Session) error {
	const what = "renew the session"
	var renewed []*api.SessionEntry
	_, err := a.api.Raw().Write("/v1/session/renew/"+string(s), nil, &renewed, write(ctx))
	switch {
	case err == nil && len(renewed) > 0:
		return nil
	case err != nil && !contains(err, "response code: 404"):
		return classify(what, needsSessions, err)
	}
	entry, meta, err := a.api.Session().Info(string(s), query(ctx))
	if err == nil {
		err = checkLeader(meta)
	}
	switch {
	case err != nil:
		return classify(what, needsSessions, err)
	case entry != nil:
		return fmt.Errorf("cluster/consul: %s: %w: the session exists, but the renewal did not find it", what, cluster.ErrUnreachable)
	default:
		return fmt.Errorf("cluster/consul: %s: %w", what, cluster.ErrSessionLost)
	}
}

func (a *Authority) noteRenewal(s cluster.Session) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.session, a.renewed = s, time.Now()
}

// updateCheck marks the member's check as passing. The check's note is always empty, because
// changing the note would cause a write on all servers.
func (a *Authority) updateCheck(ctx context.Context, id string) error {
	return a.api.Agent().UpdateTTLOpts(checkID(id), "", api.HealthPassing, (&api.QueryOptions{}).WithContext(ctx))
}

// unknownCheck reports whether an error of updateCheck means that the agent does not know the check.
func unknownCheck(err error) bool { return contains(err, msgNoTTL) || contains(err, msgUnknownCheck) }

// passCheck is like updateCheck, but finds out why the agent does not know the check.
func (a *Authority) passCheck(ctx context.Context, id string) error {
	const what = "pass the member's check"
	err := a.updateCheck(ctx, id)
	if err == nil || !unknownCheck(err) {
		return classify(what, needsService, err)
	}
	if several := a.wrongAgent(ctx, id); several != nil {
		return fmt.Errorf("cluster/consul: %s: %w: %w: %w", what, cluster.ErrUnreachable, several, err)
	}
	a.mu.Lock()
	session := a.session
	a.mu.Unlock()
	if session != "" && a.exists(ctx, session) {
		// An agent knows no checks while it reloads its configuration. If the agent has really
		// lost its data, it reports the missing check to the servers, and the servers end the
		// session.
		return fmt.Errorf("cluster/consul: %s: %w: the member is temporarily unknown to the agent: %w", what, cluster.ErrUnreachable, err)
	}
	return fmt.Errorf("cluster/consul: %s: %w: the member is no longer registered with the agent: %w", what, cluster.ErrSessionLost, err)
}

// Leave implements cluster.Membership.
func (a *Authority) Leave(ctx context.Context, s cluster.Session) error {
	ctx, cancel := a.bounded(ctx)
	defer cancel()
	a.mu.Lock()
	id := a.id
	a.mu.Unlock()
	var errs []error
	if s != "" {
		// Release the leader's lock explicitly. If it were freed by the end of the session, the
		// lock-delay would apply.
		lead := &api.KVPair{Key: a.keys.leader(), Session: string(s)}
		_, _, err := a.api.KV().Release(lead, write(ctx))
		errs = append(errs, classify("give up leadership", needsKeys, err))
		_, err = a.api.Session().Destroy(string(s), write(ctx))
		errs = append(errs, classify("end the session", needsSessions, err))
	}
	if id != "" {
		q := (&api.QueryOptions{}).WithContext(ctx)
		err := a.api.Agent().ServiceDeregisterOpts(id, q)
		// It is fine if the service is already gone. Consul reports a missing service with a 404
		// or, in older versions, only with this message.
		if err != nil && !contains(err, "Unknown service") {
			errs = append(errs, classify("deregister the member", needsService, err))
		}
	}
	return errors.Join(errs...)
}

// Members implements cluster.Membership.
func (a *Authority) Members(ctx context.Context, w cluster.Watch) (cluster.Members, error) {
	const what = "read the members"
	var (
		members cluster.Members
		entries []*api.ServiceEntry
	)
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
	members.Index, members.IndexReset = index, fell
	members.List = membersOf(entries)
	return members, nil
}

// membersOf returns the service instances that are members, in the order that cluster.Members
// specifies. It reorders entries.
func membersOf(entries []*api.ServiceEntry) (list []cluster.Member) {
	slices.SortFunc(entries, func(x, y *api.ServiceEntry) int {
		return cmp.Or(
			strings.Compare(x.Service.Meta[metaNode], y.Service.Meta[metaNode]),
			cmp.Compare(x.Service.CreateIndex, y.Service.CreateIndex),
			strings.Compare(x.Service.ID, y.Service.ID))
	})
	positions := make(map[cluster.Incarnation]int, len(entries))
	for _, entry := range entries {
		m, ok := member(entry)
		switch at, known := positions[m.Incarnation]; {
		case !ok:
		case !known:
			positions[m.Incarnation], list = len(list), append(list, m)
		case m.Passing: // A member that is registered at several agents counts as passing if its check is passing at any of those agents.
			list[at] = m
		}
	}
	return list
}

// exists reports whether a session exists. A session ends with its member. So if the session
// exists but the member is not listed, the token lacks permission to see the member. Old versions
// of Consul do not report the missing permission.
func (a *Authority) exists(ctx context.Context, s cluster.Session) bool {
	ctx, cancel := a.bounded(ctx)
	defer cancel()
	entry, meta, err := a.api.Session().Info(string(s), query(ctx))
	return err == nil && checkLeader(meta) == nil && entry != nil
}

// Sessions implements cluster.Membership. Each session is named after its member's service
// instance.
func (a *Authority) Sessions(ctx context.Context) (map[cluster.Incarnation]bool, error) {
	const what = "read the sessions"
	ctx, cancel := a.bounded(ctx)
	defer cancel()
	entries, meta, err := a.api.Session().List(query(ctx))
	if err == nil {
		err = checkLeader(meta)
	}
	if err != nil {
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

// member parses a service instance. ok is false if the instance is not a member, because something
// else was registered under the service's name.
func member(entry *api.ServiceEntry) (m cluster.Member, ok bool) {
	meta := entry.Service.Meta
	incarnation, err := cluster.ParseIncarnation(meta[metaIncarnation])
	if err != nil || meta[metaNode] == "" {
		return cluster.Member{}, false
	}
	protocol, err := strconv.ParseUint(meta[metaProtocol], 10, 32)
	if err != nil {
		return cluster.Member{}, false
	}
	var kinds strings.Builder
	for i := range maxKindParts {
		kinds.WriteString(meta[metaKinds+strconv.Itoa(i)])
	}
	return cluster.Member{
		Name: meta[metaNode], Incarnation: incarnation, HTTP: meta[metaHTTP],
		Addr:     net.JoinHostPort(entry.Service.Address, strconv.Itoa(entry.Service.Port)),
		Protocol: uint32(protocol), Kinds: kinds.String(), Features: cluster.Features(meta[metaFeatures]),
		State:   cluster.State(meta[metaState]),
		Passing: passing(entry),
	}, true
}

// passing reports whether the checks on which the member's session depends are passing. The
// machine's other checks do not affect locks.
func passing(entry *api.ServiceEntry) bool {
	own := false
	for _, check := range entry.Checks {
		switch check.CheckID {
		case checkID(entry.Service.ID):
			own = check.Status == api.HealthPassing
		case agentCheck:
			if check.Status == api.HealthCritical {
				return false
			}
		}
	}
	return own
}

// sleep waits for d. If ctx is done first, it returns the context's error.
func sleep(ctx context.Context, d time.Duration) error {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
