//go:build system

package consul_test

import (
	"errors"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/cluster/consul"
	"github.com/quern-io/quern/internal/test/rig/consulproc"
	"github.com/quern-io/quern/internal/test/rig/testservice"
)

// balancer sends each request to one of several agents.
type balancer struct {
	agents []string
	pooled http.Transport
	pick   func(*http.Request) int
}

func (b *balancer) RoundTrip(r *http.Request) (*http.Response, error) {
	r = r.Clone(r.Context())
	r.URL.Host = b.agents[b.pick(r)]
	return b.pooled.RoundTrip(r)
}

func (b *balancer) connect(t *testing.T, name string) *consul.Authority {
	t.Helper()
	t.Cleanup(b.pooled.CloseIdleConnections)
	conf := api.DefaultConfig()
	conf.HttpClient = &http.Client{Transport: b}
	return connect(t, consul.Config{Cluster: name, Address: "balancer:8500", API: conf, CheckTTL: time.Minute})
}

// TestSeveralAgents checks that the error names the problem if two agents respond at one address,
// and that a live session is not mistaken for a lost one.
func TestSeveralAgents(t *testing.T) {
	t.Parallel()
	server := testservice.Consul(t, consulproc.Options{})
	client := testservice.Consul(t, consulproc.Options{Join: server, Dir: t.TempDir()})
	agents := []string{server.Addr(), client.Addr()}

	apart := &balancer{agents: agents, pick: func(r *http.Request) int {
		if r.URL.Path == "/v1/session/create" {
			return 1
		}
		return 0
	}}
	_, err := apart.connect(t, "apart").Join(t.Context(), member("a"), time.Second)
	if !errors.Is(err, cluster.ErrSeveralAgents) || !errors.Is(err, cluster.ErrUnreachable) || !strings.Contains(err.Error(), server.Name()) {
		t.Errorf("a session at another agent: %v", err)
	}

	var at atomic.Int32
	moved := &balancer{agents: agents, pick: func(*http.Request) int { return int(at.Load()) }}
	a := moved.connect(t, "moved")
	self := member("a")
	session, err := a.Join(t.Context(), self, time.Second)
	if err != nil {
		t.Fatal(err)
	}
	at.Store(1)
	err = a.KeepAlive(t.Context(), session)
	if !errors.Is(err, cluster.ErrSeveralAgents) || errors.Is(err, cluster.ErrSessionLost) || !strings.Contains(err.Error(), client.Name()) {
		t.Errorf("keep alive at another agent: %v", err)
	}
	if err := a.Leave(t.Context(), session); err != nil { // this request goes to the agent that does not have the member
		t.Error(err)
	}
	if err := a.KeepAlive(t.Context(), session); !errors.Is(err, cluster.ErrSessionLost) {
		t.Errorf("keep alive after the session's end: %v", err)
	}
	if _, err := a.Join(t.Context(), self, time.Second); err != nil {
		t.Fatal(err)
	}
	members, err := a.Members(t.Context(), cluster.Watch{})
	if err != nil || len(members.List) != 1 || !members.List[0].Passing {
		t.Errorf("a member that joined at both is %+v, %v", members.List, err)
	}
}
