//go:build system

package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	rls "github.com/envoyproxy/go-control-plane/envoy/service/ratelimit/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/internal/test/rig/freeport"
	"github.com/quern-io/quern/internal/test/rig/nodeproc"
)

const timeout = 2 * time.Minute

// TestMain lets the test binary stand in for the program.
func TestMain(m *testing.M) {
	if os.Getenv("LIMITER_MAIN") != "" {
		main()
	}
	m.Run()
}

// TestAQuotaIsExactThroughKills uses up a quota of limits.yaml, while the process is killed twice.
func TestAQuotaIsExactThroughKills(t *testing.T) {
	const (
		quota, hits = 100_000, 100
		callers     = 16
	)
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	data, addr := t.TempDir(), freeport.Addr(t)
	run := func() *nodeproc.Process {
		cmd := exec.Command(os.Args[0], "--data", data, "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0")
		cmd.Env, cmd.SysProcAttr = append(os.Environ(), "LIMITER_MAIN=1", "LIMITER_LISTEN="+addr), nodeproc.EndWithParent()
		p := must(nodeproc.Run(cmd, data))
		t.Cleanup(p.Kill)
		must(p.Ready(ctx))
		return p
	}
	process := run()
	conn := must(grpc.NewClient(addr, grpc.WithTransportCredentials(insecure.NewCredentials())))
	defer conn.Close()
	limiter := rls.NewRateLimitServiceClient(conn)

	if got, err := healthpb.NewHealthClient(conn).Check(ctx, &healthpb.HealthCheckRequest{Service: "ratelimit"}); got.GetStatus() != healthpb.HealthCheckResponse_SERVING {
		t.Errorf("the health check returns %v and %v", got, err)
	}

	var ids, admitted atomic.Int64
	// admits makes one check, and repeats it until it has an answer.
	admits := func() bool {
		id := ids.Add(1)
		in := request(fmt.Sprint("plan=free,tenant=acme remote_address=", id), hits)
		in.Domain = "edge"
		for {
			out, err := limiter.ShouldRateLimit(metadata.AppendToOutgoingContext(ctx, "idempotency-key", fmt.Sprint(id)), in, grpc.WaitForReady(true))
			if status.Code(err) == codes.Unavailable {
				continue
			}
			if err != nil {
				t.Error(err)
			}
			return out.GetOverallCode() == rls.RateLimitResponse_OK
		}
	}
	kills := make(chan struct{}, 2)
	var all sync.WaitGroup
	for range callers {
		all.Go(func() {
			for admits() {
				if n := admitted.Add(hits); n == quota/4 || n == quota/2 {
					kills <- struct{}{}
				}
			}
		})
	}
	for range cap(kills) {
		select {
		case <-kills:
			process.Kill()
			process = run()
		case <-ctx.Done():
		}
	}
	all.Wait()

	node := must(client.Dial(ctx, must(process.Ready(ctx)).GRPC))
	defer node.Close()
	months, billed := must(QuotaAt(node, "month/edge/plan=free/tenant=acme").Usage(ctx)), int64(0)
	for _, used := range months {
		billed += used.OK
	}
	if billed != admitted.Load() || (billed != quota && len(months) == 1) { // a month may end during the test
		t.Errorf("%d hits were admitted, and the usage is %v", admitted.Load(), months)
	}
	if code, err := process.Stop(ctx); code != 0 || err != nil {
		t.Errorf("the stop has ended with %d and %v: %s", code, err, process.Stderr())
	}
}
