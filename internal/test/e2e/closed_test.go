//go:build system

package e2e

import (
	"context"
	"crypto/tls"
	"errors"
	"net/http"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	grpctls "google.golang.org/grpc/credentials"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/internal/security/credentials"
)

// statusOf returns the status of a GET request to a node. It uses plain text if config is nil.
func statusOf(t *testing.T, n *quern.Node, config *tls.Config, path, token string) int {
	t.Helper()
	url := "https://" + n.HTTPAddr() + path
	if config == nil {
		url = "http://" + n.HTTPAddr() + path
	}
	request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, url, nil)
	if err != nil {
		t.Fatal(err)
	}
	if token != "" {
		request.Header.Set("Authorization", "Bearer "+token)
	}
	response, err := (&http.Transport{TLSClientConfig: config, DisableKeepAlives: true}).RoundTrip(request)
	if err != nil {
		t.Fatal(err)
	}
	_ = response.Body.Close()
	return response.StatusCode
}

func TestAuthorityAloneDemandsCertificates(t *testing.T) {
	t.Parallel()
	dir := certified(t, "")
	stranger := certificateHolder(t, dir, "", "nobody")
	stranger.tls.GetClientCertificate = nil
	cfg := secure(witnessConfig(), dir)
	n := openNode(t, cfg)
	ctx, cancel := context.WithTimeout(t.Context(), clusterPatience)
	defer cancel()
	for name, call := range stranger.rawWays(t, n) {
		if got, err := call(ctx, "Look", "k", "de"); err == nil || !strings.Contains(strings.ToUpper(err.Error()), "UNAUTHENTICATED") {
			t.Errorf("%s: got %q, %v", name, got, err)
		}
	}
	for path, want := range map[string]int{
		"/healthz": http.StatusOK, "/readyz": http.StatusOK, "/metrics": http.StatusOK,
		"/console/activity": http.StatusUnauthorized, "/openapi.json": http.StatusUnauthorized,
	} {
		if got := statusOf(t, n, stranger.tls, path, ""); got != want {
			t.Errorf("%s: status %d, want %d", path, got, want)
		}
	}
	conn, err := grpc.NewClient("passthrough:///"+n.GRPCAddr(), grpc.WithTransportCredentials(grpctls.NewTLS(stranger.tls)), grpc.WithNoProxy())
	if err != nil {
		t.Fatal(err)
	}
	_, err = healthpb.NewHealthClient(conn).Check(ctx, new(healthpb.HealthCheckRequest))
	if err := errors.Join(err, conn.Close()); err != nil {
		t.Errorf("gRPC health check: %v", err)
	}

	cfg.Insecure = true
	expectCaller(t, stranger.ways(t, openNode(t, cfg)), "k", "")
}

func TestProbesAndScrapesNeedNoCredentials(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	if err := credentials.Create(dir, "", nil, time.Hour); err != nil {
		t.Fatal(err)
	}
	cfg := witnessConfig()
	cfg.Credentials = filepath.Join(dir, credentials.NodeDir)
	n := openNode(t, cfg)
	for path, want := range map[string]int{"/readyz": http.StatusOK, "/metrics": http.StatusOK, "/console/": http.StatusUnauthorized} {
		if got := statusOf(t, n, nil, path, ""); got != want {
			t.Errorf("%s: status %d, want %d", path, got, want)
		}
	}

	cfg.Access = filepath.Join(dir, "private.yaml")
	accessFile(t, cfg.Access, []string{"one"}, "metrics")
	n = openNode(t, cfg)
	for _, token := range []string{"", "one"} { // a token needs TLS
		if got := statusOf(t, n, nil, "/metrics", token); got != http.StatusUnauthorized {
			t.Errorf("private metrics in plain text with the token %q: status %d", token, got)
		}
	}
}
