//go:build system

package deploy

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"

	"github.com/quern-io/quern/internal/test/rig/nodeproc"
	"github.com/quern-io/quern/internal/test/rig/testservice"
)

// prometheus is a private Prometheus server that is killed when the test ends.
type prometheus struct {
	*nodeproc.Life

	url string
}

var listening = regexp.MustCompile(`msg="Listening on" address=(\S+)`)

// output is a buffer that is safe for concurrent use.
type output struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (o *output) Write(p []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.text.Write(p)
}

func (o *output) String() string {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.text.String()
}

// start starts a server that evaluates rules and scrapes the nodes' HTTP addresses. Each node is a
// separate job, so the rules treat each node as a separate cluster.
func start(t *testing.T, rules []byte, nodes ...string) *prometheus {
	t.Helper()
	program, err := nodeproc.Find("prometheus", "prometheus")
	if err != nil {
		testservice.Lacking(t, "prometheus", err.Error()+"; run make prometheus to download it")
	}
	folder := t.TempDir()
	config := "global: {scrape_interval: 500ms, scrape_timeout: 500ms, evaluation_interval: 500ms}\nrule_files: [rules.yaml]\nscrape_configs:\n"
	for i, node := range nodes {
		config += fmt.Sprintf("  - {job_name: quern-%d, static_configs: [{targets: [%q]}]}\n", i, node)
	}
	for name, text := range map[string][]byte{"rules.yaml": rules, "prometheus.yaml": []byte(config)} {
		if err := os.WriteFile(filepath.Join(folder, name), text, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	said := &output{}
	cmd := exec.CommandContext(context.WithoutCancel(t.Context()), program,
		"--config.file="+filepath.Join(folder, "prometheus.yaml"), "--storage.tsdb.path="+filepath.Join(folder, "data"), "--web.listen-address=127.0.0.1:0")
	cmd.Stderr, cmd.SysProcAttr = said, nodeproc.EndWithParent()
	life, err := nodeproc.StartTied(cmd, said.String)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(life.Kill)
	p := &prometheus{Life: life}
	p.await(t, func() bool {
		found := listening.FindStringSubmatch(said.String())
		if found == nil {
			return false
		}
		p.url = "http://" + found[1]
		return strings.Contains(said.String(), "Server is ready") // Prometheus listens before it is ready, so check the log for readiness
	})
	version, _ := exec.CommandContext(t.Context(), program, "--version").CombinedOutput()
	first, _, _ := strings.Cut(string(version), "\n")
	testservice.Used(t, "prometheus", first)
	return p
}

// await polls the given function until it returns true.
func (p *prometheus) await(t *testing.T, ready func() bool) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	if err := p.Until(ctx, ready); err != nil {
		t.Fatal(err)
	}
}

// ask queries the server's API and decodes the result into data.
func (p *prometheus) ask(t *testing.T, path string, query url.Values, data any) {
	t.Helper()
	request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, p.url+"/api/v1/"+path+"?"+query.Encode(), nil)
	if err != nil {
		t.Fatal(err)
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()
	answer := struct {
		Status, Error string
		Data          any
	}{Data: data}
	if err := json.NewDecoder(response.Body).Decode(&answer); err != nil || answer.Status != "success" {
		t.Fatalf("%s %v: %s: %v", path, query, answer.Error, err)
	}
}

// firing returns the names of the alerts that are firing.
func (p *prometheus) firing(t *testing.T) (names []string) {
	t.Helper()
	var data struct {
		Alerts []struct {
			State  string
			Labels map[string]string
		}
	}
	p.ask(t, "alerts", nil, &data)
	for _, a := range data.Alerts {
		if a.State == "firing" {
			names = append(names, a.Labels["alertname"])
		}
	}
	return names
}

// This method reports whether a query returns any series.
func (p *prometheus) has(t *testing.T, query string) bool {
	t.Helper()
	var data struct{ Result []any }
	p.ask(t, "query", url.Values{"query": {query}}, &data)
	return len(data.Result) > 0
}
