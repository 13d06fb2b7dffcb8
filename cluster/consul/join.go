package consul

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/internal/sys/backoff"
	"github.com/quern-io/quern/internal/sys/wake"
)

// An agent syncs a new check to the servers asynchronously, so Join retries with a backoff
// that grows from joinFirst to joinLast.
const joinFirst, joinLast = 10 * time.Millisecond, 250 * time.Millisecond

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
	began := time.Now()
	defer func() {
		a.mu.Lock()
		defer a.mu.Unlock()
		a.joinedSlowly = time.Since(began) >= slowWrite
	}()
	var (
		stands bool
		err    error
	)
	if again && !a.needsLongTTL() {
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
	err = checkRead(meta, err)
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

// registerWith sends one registration. The caller must hold a.registering.
func (a *Authority) registerWith(ctx context.Context, what string, m cluster.Member, ttl time.Duration) error {
	registration, err := a.registration(m, ttl)
	if err != nil {
		return err
	}
	token, began := "", time.Now()
	ctx = context.WithValue(ctx, tokenUsed{}, &token)
	err = a.api.Agent().ServiceRegisterOpts(registration, api.ServiceRegisterOpts{}.WithContext(ctx))
	a.noteWrite(ctx, began, err)
	a.mu.Lock()
	defer a.mu.Unlock()
	if err != nil {
		a.ttl = 0
		return classify(what, needsService, err)
	}
	a.self, a.as = m, token
	a.ttl = ttl
	return nil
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

// openSession opens a session, retrying until the servers know the member's check and see that the
// check is passing.
func (a *Authority) openSession(ctx context.Context, id string, lockDelay time.Duration) (cluster.Session, error) {
	entry := &api.SessionEntry{
		Name: id, TTL: cluster.SessionTTL.String(), LockDelay: lockDelay, Behavior: api.SessionBehaviorRelease,
		NodeChecks: []string{agentCheck}, ServiceChecks: []api.ServiceCheck{{ID: checkID(id), Namespace: a.scope.namespace}},
	}
	var at []string // the agents at which the member was registered before the last try
	pauses := backoff.New(joinFirst, joinLast)
	for {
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
		wait := pauses.Next()
		if !wake.After(wait, ctx.Done()) {
			return "", classify("open a session", needsSessions, fmt.Errorf("%w: %w", ctx.Err(), err))
		}
		// Marking the check as passing makes the agent sync the check to the servers, and keeps
		// the check from expiring between tries.
		if err := a.passCheck(ctx, id); err != nil {
			return "", err
		}
		if wait == joinLast { // by now the servers should know the check, unless the requests go to different agents
			at = a.agentsOf(ctx, id)
		}
	}
}

// Leave implements cluster.Membership.
func (a *Authority) Leave(ctx context.Context, s cluster.Session) error {
	ctx, cancel := a.bounded(ctx)
	defer cancel()
	a.mu.Lock()
	id := a.id
	a.mu.Unlock()
	errs := []error{a.EndSession(ctx, s)}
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

// EndSession implements cluster.Membership.
func (a *Authority) EndSession(ctx context.Context, s cluster.Session) error {
	if s == "" {
		return nil
	}
	ctx, cancel := a.bounded(ctx)
	defer cancel()
	// Release the leader's lock explicitly. If it were freed by the end of the session, the
	// lock-delay would apply.
	lead := &api.KVPair{Key: a.keys.leader(), Session: string(s)}
	_, _, releaseErr := a.api.KV().Release(lead, write(ctx))
	_, destroyErr := a.api.Session().Destroy(string(s), write(ctx))
	return errors.Join(classify("give up leadership", needsKeys, releaseErr), classify("end the session", needsSessions, destroyErr))
}

// Ping implements cluster.Membership.
func (a *Authority) Ping(ctx context.Context) error {
	ctx, cancel := a.bounded(ctx)
	defer cancel()
	leader, err := a.api.Status().LeaderWithQueryOptions((&api.QueryOptions{}).WithContext(ctx))
	if err == nil && leader == "" {
		err = errors.New("the servers have no leader")
	}
	return classify("ask for the leader", needsService, err)
}
