//go:build system

package serving

import (
	"bytes"
	"encoding/hex"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	tracepb "go.opentelemetry.io/proto/otlp/trace/v1"
	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/internal/test/rig/consulproc"
	"github.com/quern-io/quern/internal/test/rig/poll"
	"github.com/quern-io/quern/internal/test/rig/testservice"
)

// collector receives spans as OTLP over HTTP.
type collector struct {
	t     *testing.T
	mu    sync.Mutex
	spans []*tracepb.Span
}

func (c *collector) ServeHTTP(_ http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	var in tracepb.TracesData // has the same encoding as an export request
	if err := proto.Unmarshal(body, &in); err != nil || r.URL.Path != "/v1/traces" || bytes.Contains(body, []byte("secret")) || !bytes.Contains(body, []byte("shop")) {
		c.t.Errorf("the collector received %q at %s (%v)", body, r.URL.Path, err)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, resource := range in.GetResourceSpans() {
		for _, scope := range resource.GetScopeSpans() {
			c.spans = append(c.spans, scope.GetSpans()...)
		}
	}
}

// paths returns, for each span with the given name, its trace's ID and the path of spans from its
// oldest known ancestor. The spans of calls include their nodes.
func (c *collector) paths(name string) (paths []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, leaf := range c.spans {
		if leaf.GetName() != name {
			continue
		}
		path := ""
		for s := leaf; s != nil; {
			step := s.GetName()
			for _, a := range s.GetAttributes() {
				if a.GetKey() == "quern.node" && s.GetKind() == tracepb.Span_SPAN_KIND_SERVER {
					step += " on " + a.GetValue().GetStringValue()
				}
			}
			path = " > " + step + path
			parent := s.GetParentSpanId()
			s = nil
			if at := slices.IndexFunc(c.spans, func(p *tracepb.Span) bool { return bytes.Equal(p.GetSpanId(), parent) }); at >= 0 {
				s = c.spans[at]
			}
		}
		paths = append(paths, hex.EncodeToString(leaf.GetTraceId())+path)
	}
	return paths
}

// TestOneTraceOverOTLP follows an HTTP request through a forwarded call, a message and a task.
func TestOneTraceOverOTLP(t *testing.T) {
	clearEnv(t)
	spans := &collector{t: t}
	receiver := httptest.NewServer(spans)
	t.Cleanup(receiver.Close)
	setTracing(t, "OTEL_EXPORTER_OTLP_ENDPOINT="+receiver.URL, "OTEL_BSP_SCHEDULE_DELAY=20")
	consul := testservice.Consul(t, consulproc.Options{})
	n1, stop1 := startProgram(t, "--consul="+consul.Addr(), "--cluster=shop", "--node=n1")
	_, stop2 := startProgram(t, "--consul="+consul.Addr(), "--cluster=shop", "--node=n2")
	var key string
	poll.Within(t, 2*time.Minute, "the nodes share the shards", func() bool {
		status, _ := n1.Status(t.Context())
		nodes := status.GetNodes()
		return len(nodes) == 2 && nodes[0].GetShards() == 4 && nodes[1].GetShards() == 4
	})
	poll.Within(t, 2*time.Minute, "a key of n2 is found", func() bool {
		key = fmt.Sprint("secret", len(key), key)
		where, _ := n1.Where(t.Context(), key)
		return where.GetNode() == "n2"
	})

	const id = "0af7651916cd43dd8448eb211c80319c"
	postOrder(t, n1, key, "00-"+id+"-b7ad6b7169203331-00") // not sampled
	postOrder(t, n1, key, "00-"+id+"-b7ad6b7169203331-01")
	postOrder(t, n1, key, "00-"+id+"-malformed")
	poll.Within(t, 2*time.Minute, "the tasks have ended", func() bool { return len(spans.paths("handle Order/Ship")) >= 2 })
	stop1()
	stop2()
	const path = " > Order/Place on n1 > Order/Place on n2 > handle Order/Place > handle Order/Pack > task Order/Ship > call the courier"
	var continued, started int
	paths := spans.paths("call the courier")
	for _, p := range paths {
		if p == id+path {
			continued++
		} else if p[len(id):] == path {
			started++
		}
	}
	if continued != 1 || started != 1 || len(spans.paths("Order/Place")) != 4 {
		t.Errorf("want one continued trace and one new trace with the path%s, got\n%s", path, strings.Join(paths, "\n"))
	}
}
