package server_test

import (
	"net/http"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/wire"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/server"
)

// gzipped returns a connection that compresses its messages. It avoids gRPC's gzip package,
// because importing that package would register the compressor for the server as well.
func gzipped(t *testing.T, addr string) *grpc.ClientConn {
	t.Helper()
	conn, err := grpc.NewClient(addr, grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithCompressor(grpc.NewGZIPCompressor()), grpc.WithDecompressor(grpc.NewGZIPDecompressor())) //nolint:staticcheck // as above
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	return conn
}

// TestGRPCMessageLimit sends messages around the limit to both ports, with and without gzip.
func TestGRPCMessageLimit(t *testing.T) {
	t.Parallel()
	const limit, fieldOverhead = 1000, 3
	s := start(t, new(fake), func(c *server.Config) { c.MaxMessageBytes = limit })
	for name, conn := range map[string]*grpc.ClientConn{
		"gRPC port": plain(t, s.GRPCAddr()), "gRPC port, gzip": gzipped(t, s.GRPCAddr()),
		"HTTP port": plain(t, s.HTTPAddr()), "HTTP port, gzip": gzipped(t, s.HTTPAddr()),
	} {
		stub := quernv1.NewCounterServiceClient(conn)
		key := func(size int) string { return strings.Repeat("k", size-fieldOverhead) }
		if _, err := stub.Add(t.Context(), &quernv1.CounterServiceAddRequest{Key: key(limit)}); err != nil {
			t.Errorf("%s, the largest message: %v", name, err)
		}
		for _, size := range []int{limit + 1, limit + 2, 3 * limit} {
			_, err := stub.Add(t.Context(), &quernv1.CounterServiceAddRequest{Key: key(size)})
			if e, ok := wire.FromStatus(status.Convert(err)); !ok || e.Reason != failure.Limit {
				t.Errorf("%s, %d bytes: got %v, want LIMIT", name, size, err)
			}
		}
	}
}

// TestHealthKnowsEveryService checks that the health service knows the node's own services and the
// services of its user-defined kinds.
func TestHealthKnowsEveryService(t *testing.T) {
	t.Parallel()
	s := start(t, new(fake), func(c *server.Config) { c.Kinds = []string{"bank.v1.Account"} })
	stub := healthpb.NewHealthClient(plain(t, s.GRPCAddr()))
	for _, service := range []string{
		"quern.v1.GrainService", "quern.v1.TransactionService", "quern.v1.KeyService", "quern.v1.TransferService",
		"quern.v1.MaintenanceService", "bank.v1.Account",
	} {
		if out, err := stub.Check(t.Context(), &healthpb.HealthCheckRequest{Service: service}); out.GetStatus() != healthpb.HealthCheckResponse_SERVING {
			t.Errorf("%s: got %v, %v", service, out, err)
		}
	}
}

// TestProbesNeedNoTLS checks that a node that requires TLS answers plaintext health probes, but no
// other plaintext request.
func TestProbesNeedNoTLS(t *testing.T) {
	t.Parallel()
	b, node := new(fake), newAuthority(t).node(t, "")
	s := start(t, b, func(c *server.Config) { c.TLS = source(t, node) })
	for path, want := range map[string]int{
		"/healthz": http.StatusOK, "/readyz": http.StatusOK,
		"/metrics": http.StatusUnauthorized, "/console/": http.StatusUnauthorized, "/readyz/../metrics": http.StatusUnauthorized,
	} {
		if r := get(t, s, path); r.code != want {
			t.Errorf("%s: got %d, want %d", path, r.code, want)
		}
	}
	b.ready.Store(failure.New(failure.Moving, "not yet"))
	if r := get(t, s, "/readyz"); r.code != http.StatusServiceUnavailable {
		t.Errorf("a node that is not ready: got %d", r.code)
	}
}
