package consul

import (
	"context"
	"fmt"
	"strings"

	"github.com/hashicorp/consul/api"

	"github.com/quern-io/quern/cluster"
)

// A member and its session belong to one agent. If a load balancer spreads requests over several
// agents, each agent knows only part of the state, and a live session appears to be lost.

// severalAgents returns the error for an address that leads to several agents.
func severalAgents(names []string) error {
	return fmt.Errorf("%w: the member is registered at %s", cluster.ErrSeveralAgents, strings.Join(names, " and "))
}

// agentsOf asks the servers for the names of the live agents at which a member is registered. It
// returns nil if the request fails.
func (a *Authority) agentsOf(ctx context.Context, id string) []string {
	entries, meta, err := a.api.Health().Service(a.service(), "", false, query(ctx))
	if checkRead(meta, err) != nil {
		return nil
	}
	var names []string
	for _, entry := range entries {
		lives, checked := false, false
		for _, check := range entry.Checks {
			lives = lives || (check.CheckID == agentCheck && check.Status == api.HealthPassing)
			checked = checked || check.CheckID == checkID(id)
		}
		if lives && checked {
			names = append(names, entry.Node.Node)
		}
	}
	return names
}

// wrongAgent is called when the agent does not know a member. It returns an error if the reason is
// that the member is registered at another agent. The other possible reason is that the agent has
// lost its data, in which case the servers still list the member under this agent's name for a
// while. Telling a wrong agent from an agent that lost its data requires the agent:read
// permission. Without that permission, the misconfiguration is detected only after the member has
// joined at two agents.
func (a *Authority) wrongAgent(ctx context.Context, id string) error {
	names := a.agentsOf(ctx, id)
	switch len(names) {
	case 0:
		return nil
	case 1:
		var self struct{ Config struct{ NodeName string } }
		_, err := a.api.Raw().Query("/v1/agent/self", &self, (&api.QueryOptions{}).WithContext(ctx))
		if name := self.Config.NodeName; err == nil && name != "" && name != names[0] {
			return fmt.Errorf("%w, but %s responded", severalAgents(names), name)
		}
		return nil
	default:
		return severalAgents(names)
	}
}
