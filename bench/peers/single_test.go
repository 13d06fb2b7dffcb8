//go:build long

package peers

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/HdrHistogram/hdrhistogram-go"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/health/grpc_health_v1"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/internal/test/rig/nodeproc"
)

// TestCompareOneCaller compares the latency of a single caller's durable add with two unavoidable
// costs. One is an empty unary call. The other is a 4 KiB append to a file, followed by fdatasync.
// The measurements alternate call by call.
func TestCompareOneCaller(t *testing.T) {
	rounds, d := comparison(t)
	scratch := t.TempDir()
	binary, err := nodeproc.Build(t.Context(), scratch, false)
	if err != nil {
		t.Fatal(err)
	}
	to := startQuern(t, binary, filepath.Join(scratch, "data"), quern.StoreEmbedded)
	health := healthClient(t, to)
	stream, unary := connect(t, to, client.Options{}), connect(t, to, client.Options{Unary: true})
	add := func(c *client.Client) func() error {
		return func() error {
			_, err := c.Counter("alone").Add(t.Context(), 1)
			return err
		}
	}
	file, err := os.Create(filepath.Join(scratch, "appended"))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = file.Close() }()
	block := make([]byte, 4<<10)
	steps := []struct {
		name string
		do   func() error
	}{
		{"durable add over the stream", add(stream)},
		{"durable add by a unary call", add(unary)},
		{"empty unary call", func() error {
			_, err := health.Check(t.Context(), &grpc_health_v1.HealthCheckRequest{})
			return err
		}},
		{"append of 4 KiB and fdatasync", func() error {
			if _, err := file.Write(block); err != nil {
				return err
			}
			return fdatasync(file)
		}},
	}
	// Convert latencies to calls per second, so that the figures can be compared like the other
	// results.
	result := Result{
		Names: []string{steps[0].name, steps[1].name, "empty unary call, and append of 4 KiB with fdatasync"},
		Rates: make([][]float64, 3),
	}
	for range rounds {
		var p50 [4]float64
		seen := make([]*hdrhistogram.Histogram, len(steps))
		for i := range seen {
			seen[i] = hdrhistogram.New(1, int64(time.Minute), 3)
		}
		for end := time.Now().Add(2 * d); time.Now().Before(end); {
			for i, s := range steps {
				began := time.Now()
				if err := s.do(); err != nil {
					t.Fatal(err)
				}
				_ = seen[i].RecordValue(int64(time.Since(began)))
			}
		}
		for i := range steps {
			median := time.Duration(seen[i].ValueAtQuantile(50))
			p50[i] = median.Seconds()
			t.Logf("p50 of %d calls: %s %v", seen[i].TotalCount(), steps[i].name, median)
		}
		for i, seconds := range []float64{p50[0], p50[1], p50[2] + p50[3]} {
			result.Rates[i] = append(result.Rates[i], 1/seconds)
		}
	}
	report(t, result, nil)
	var figures table
	figures.compare("durable add over the stream", ratioColumn, result, 0, 1)
	figures.compare("durable add by a unary call", ratioColumn, result, 1, 2)
	figures.publish(t)
}

// healthClient returns a client of a node's gRPC health service.
func healthClient(t *testing.T, addr string) grpc_health_v1.HealthClient {
	t.Helper()
	conn, err := grpc.NewClient(addr, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	return grpc_health_v1.NewHealthClient(conn)
}
