package consul

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/quern-io/quern/cluster"
)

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
	if err == nil && a.restoreIsDue() {
		_ = a.register(ctx, "restore the TTL of the member's check", func(*cluster.Member) {}) // a later call tries again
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
	err = checkRead(meta, err)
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
