package consul_test

import (
	"encoding/json"
	"net/http"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/quern-io/quern/cluster"
)

// This fake agent responds to reads of the members as Consul 1.10 or later does. It serves
// blocking queries from its local view, whatever consistency mode is requested. The exception is a
// query that sorts the nodes by distance.
type streaming struct {
	t *testing.T
	// These are the members according to the servers, and according to the agent's local view.
	leader, view []*api.ServiceEntry
	// If this flag is set, the agent uses its local view even for sorted queries.
	always bool
}

const leaderIndex, viewIndex = 9, 7

func (s *streaming) RoundTrip(r *http.Request) (*http.Response, error) {
	q := r.URL.Query()
	waits := q.Get("index") != ""
	if !q.Has("consistent") {
		s.t.Errorf("asked %s", r.URL)
	}
	entries, index, header := s.leader, leaderIndex, map[string]string{"KnownLeader": "true", "Query-Backend": "blocking-query"}
	if waits && (q.Get("near") == "" || s.always) {
		wait, err := time.ParseDuration(q.Get("wait"))
		if err != nil {
			s.t.Error(err)
		}
		select {
		case <-time.After(wait):
		case <-r.Context().Done():
			return nil, r.Context().Err()
		}
		entries, index, header = s.view, viewIndex, map[string]string{"KnownLeader": "false", "Query-Backend": "streaming"}
	}
	body, err := json.Marshal(entries)
	if err != nil {
		s.t.Error(err)
	}
	response := answer(http.StatusOK, string(body))
	response.Header.Set("X-Consul-Index", strconv.Itoa(index))
	response.Header.Set("X-Consul-LastContact", "0")
	response.Header.Set("X-Consul-Effective-Consistency", "consistent") // the agent claims consistency even for its local view
	for name, value := range header {
		response.Header.Set("X-Consul-"+name, value)
	}
	return response, nil
}

// entryOf returns a member as Consul lists it, registered at the named agent.
func entryOf(m cluster.Member, node, status string) *api.ServiceEntry {
	id := "quern-c-" + m.Name + "-" + m.Incarnation.String()
	return &api.ServiceEntry{
		Node: &api.Node{Node: node},
		Service: &api.AgentService{ID: id, Service: "quern-c", Address: "127.0.0.1", Port: 7411, Meta: map[string]string{
			"node": m.Name, "incarnation": m.Incarnation.String(), "protocol": "1",
		}},
		Checks: api.HealthChecks{{CheckID: "serfHealth", Status: api.HealthPassing}, {CheckID: "check-" + id, Status: status}},
	}
}

// TestMembersAreTheLeaders checks that a watch on the members gets the leader's state immediately,
// even through a lagging agent that uses streaming.
func TestMembersAreTheLeaders(t *testing.T) {
	t.Parallel()
	for name, always := range map[string]bool{"an agent that streams": false, "one that streams always": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				b := member("b")
				agent := &streaming{
					t: t, always: always,
					leader: []*api.ServiceEntry{entryOf(b, "b", api.HealthCritical)},
					view:   []*api.ServiceEntry{entryOf(b, "b", api.HealthPassing)},
				}
				a := scripted(t, agent.RoundTrip)
				began := time.Now()
				members, err := a.Members(t.Context(), cluster.Watch{Index: viewIndex, Wait: 10 * time.Second})
				if err != nil || len(members.List) != 1 || members.List[0].Passing || members.Index != leaderIndex {
					t.Errorf("the members are %+v, %v", members, err)
				}
				if took := time.Since(began); took > 0 && !always {
					t.Errorf("a member that is lost was noticed after %v", took)
				}
			})
		})
	}
}
