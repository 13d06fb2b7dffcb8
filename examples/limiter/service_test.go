package main

import (
	"context"
	"fmt"
	"maps"
	"math"
	"strings"
	"testing"
	"time"

	"github.com/VictoriaMetrics/metrics"
	common "github.com/envoyproxy/go-control-plane/envoy/extensions/common/ratelimit/v3"
	rls "github.com/envoyproxy/go-control-plane/envoy/service/ratelimit/v3"
	envoy "github.com/envoyproxy/go-control-plane/envoy/type/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
	"github.com/quern-io/quern/handles"
)

const testLimits = `
domain: d
descriptors:
  - {key: ip, rate_limit: {unit: minute, requests_per_unit: 2, name: address}}
  - {key: ip, value: good, rate_limit: {unlimited: true}}
  - {key: ip, value: bad, rate_limit: {unit: Hour, requests_per_unit: 0}}
  - {key: ip, value: "10.*", rate_limit: {unit: minute, requests_per_unit: 5}}
  - {key: ip, value: "11.*", share_threshold: true, rate_limit: {unit: minute, requests_per_unit: 5}}
  - {key: vip, rate_limit: {unit: week, requests_per_unit: 9, replaces: [{name: address}]}}
  - {key: bucket, rate_limit: {unit: second, requests_per_unit: 3, burst: 6}}
  - key: plan
    descriptors: [{key: tenant, rate_limit: {unit: month, requests_per_unit: 3}}]
`

// request returns a request whose descriptors are written as in "ip=a plan=free,tenant=t".
func request(descriptors string, hits uint32) *rls.RateLimitRequest {
	in := &rls.RateLimitRequest{Domain: "d", HitsAddend: hits}
	for text := range strings.FieldsSeq(descriptors) {
		d := new(common.RateLimitDescriptor)
		for entry := range strings.SplitSeq(text, ",") {
			key, value, _ := strings.Cut(entry, "=")
			d.Entries = append(d.Entries, &common.RateLimitDescriptor_Entry{Key: key, Value: value})
		}
		in.Descriptors = append(in.Descriptors, d)
	}
	return in
}

// withCost returns a request in which each descriptor has its own hits, as in a gateway's report.
func withCost(descriptors string, hits uint64) *rls.RateLimitRequest {
	in := request(descriptors, 0)
	for _, d := range in.GetDescriptors() {
		d.HitsAddend = wrapperspb.UInt64(hits)
	}
	return in
}

// describe returns the code, what is left and the time until the reset of each status, and then the headers.
func describe(out *rls.RateLimitResponse) string {
	var parts []string
	for _, s := range out.GetStatuses() {
		text := s.GetCode().String()
		if s.GetCurrentLimit() != nil {
			text += fmt.Sprintf(" %d/%d %v", s.GetLimitRemaining(), s.GetCurrentLimit().GetRequestsPerUnit(), s.GetDurationUntilReset().AsDuration())
		}
		parts = append(parts, text)
	}
	for _, h := range out.GetResponseHeadersToAdd() {
		parts = append(parts, h.GetKey()+" "+h.GetValue())
	}
	return strings.Join(parts, ", ")
}

// A gateway asks a limiter in a test world.
type gateway struct {
	*grainstest.World

	t       *testing.T
	limiter *service
}

// newGateway returns a gateway whose time is a day before the end of a February, on a Monday. It appends lines to testLimits.
func newGateway(t *testing.T, lines ...string) gateway {
	t.Helper()
	t.Parallel()
	domains, err := load(directory(t, "limits.yaml", testLimits+strings.Join(lines, "\n")))
	if err != nil {
		t.Fatal(err)
	}
	w := grainstest.New(t, kinds()...)
	w.SetTime(time.Date(2033, time.February, 28, 0, 0, 0, 0, time.UTC))
	return gateway{w, t, &service{to: w, domains: domains, metrics: metrics.NewSet()}}
}

func (g gateway) send(in *rls.RateLimitRequest, want string) {
	g.t.Helper()
	g.Settle() // a grain has no verdict while an earlier transaction still holds it
	out, err := g.limiter.ShouldRateLimit(g.t.Context(), in)
	isOver := out.GetOverallCode() == rls.RateLimitResponse_OVER_LIMIT
	if got := describe(out); err != nil || got != want || isOver != strings.Contains(want, "OVER_LIMIT") {
		g.t.Fatalf("got %v, %q and %v, want %q", out.GetOverallCode(), got, err, want)
	}
}

func (g gateway) ask(descriptors string, hits uint32, want string) {
	g.t.Helper()
	g.send(request(descriptors, hits), want)
}

func (g gateway) wantBill(key string, want map[string]Hits) {
	g.t.Helper()
	if used := must(QuotaAt(g, key).Usage(g.t.Context())); !maps.Equal(used, want) {
		g.t.Errorf("the usage is %v, want %v", used, want)
	}
}

func TestWindow(t *testing.T) {
	g := newGateway(t, "count_rejected: false")
	g.Advance(20 * time.Second)
	g.ask("ip=a", 0, "OK 1/2 40s")
	g.ask("ip=a", 2, "OVER_LIMIT 1/2 40s, retry-after 40")
	g.Crash()
	g.ask("ip=a", 1, "OK 0/2 40s")
	g.ask("ip=b", 1, "OK 1/2 40s")
	g.Advance(40*time.Second - time.Millisecond)
	g.ask("ip=a", 1, "OVER_LIMIT 0/2 1s, retry-after 1")
	g.Advance(time.Millisecond)
	g.ask("ip=a", 1, "OK 1/2 1m0s")
}

func TestBucket(t *testing.T) {
	g := newGateway(t, "count_rejected: false")
	g.ask("bucket=a", math.MaxUint32, "OVER_LIMIT 6/3 1s, retry-after 1")
	g.ask("bucket=a", 6, "OK 0/3 2s")
	g.ask("bucket=a", 1, "OVER_LIMIT 0/3 1s, retry-after 1")
	admitted := 0
	for range 1000 { // no rounding adds up
		g.Advance(10 * time.Millisecond)
		if must(g.limiter.ShouldRateLimit(t.Context(), request("bucket=a", 1))).GetOverallCode() == rls.RateLimitResponse_OK {
			admitted++
		}
	}
	if admitted != 30 {
		t.Errorf("%d requests have passed in 10 s", admitted)
	}
	g.Advance(time.Hour)
	g.ask("bucket=a", 1, "OK 5/3 1s")
}

func TestQuotaFollowsTheCalendar(t *testing.T) {
	g := newGateway(t)
	g.ask("plan=p,tenant=t", 3, "OK 0/3 24h0m0s")
	g.ask("plan=p,tenant=t", 1, "OVER_LIMIT 0/3 24h0m0s, retry-after 86400")
	g.Advance(24 * time.Hour)
	g.ask("plan=p,tenant=t", 1, "OK 2/3 744h0m0s")

	gone, cancel := context.WithCancel(t.Context())
	cancel() // Envoy has given up, and serves the request
	must(g.limiter.ShouldRateLimit(gone, request("plan=p,tenant=t", 1)))
	g.wantBill("month/d/plan=p/tenant=t", map[string]Hits{"2033-02": {OK: 3}, "2033-03": {OK: 2}})
}

func TestARequestCountsForAllLimitsOrNone(t *testing.T) {
	g := newGateway(t, "count_rejected: false")
	const all = "ip=a other=x plan=p,tenant=t bucket=b"
	g.ask(all, 2, "OK 0/2 1m0s, OK, OK 1/3 24h0m0s, OK 4/3 1s")
	g.ask(all, 1, "OVER_LIMIT 0/2 1m0s, OK, OK 1/3 24h0m0s, OK 4/3 1s, retry-after 60")
	g.ask(all, 2, "OVER_LIMIT 0/2 1m0s, OK, OVER_LIMIT 1/3 24h0m0s, OK 4/3 1s, retry-after 86400")
	g.ask("plan=p,tenant=t bucket=b", 1, "OK 0/3 24h0m0s, OK 3/3 1s")
}

func TestEachDescriptorOfARejectedRequestHasItsStatus(t *testing.T) {
	g := newGateway(t)
	g.Advance(time.Millisecond)
	// The transaction does not run the second call of the grain that has refused.
	g.ask("ip=bad ip=a ip=bad bucket=b", 1, "OVER_LIMIT 0/0 1h0m0s, OK 2/2 1m0s, OVER_LIMIT 0/0 1h0m0s, OK 6/3 0s, retry-after 3600")
	if n := stored[Window](g, WindowKind); n != 0 {
		t.Errorf("the rejected request has stored %d windows", n)
	}
}

// lateReads makes each operation after the first time out.
type lateReads struct {
	handles.Invoker

	calls    int
	deadline time.Time
}

func (l *lateReads) Invoke(ctx context.Context, op *handles.Operation) error {
	l.calls++
	if l.calls == 1 {
		return l.Invoker.Invoke(ctx, op)
	}
	l.deadline, _ = ctx.Deadline()
	return context.DeadlineExceeded
}

func TestARejectionDoesNotDependOnTheOtherStatuses(t *testing.T) {
	g := newGateway(t)
	reads := &lateReads{Invoker: g}
	g.limiter.to = reads
	ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
	defer cancel()
	out, err := g.limiter.ShouldRateLimit(ctx, request("ip=bad ip=a", 1))
	if out.GetOverallCode() != rls.RateLimitResponse_OVER_LIMIT {
		t.Errorf("got %v and %v", out, err)
	}
	if left := time.Until(reads.deadline); left <= 0 || left > time.Hour/2 {
		t.Errorf("the read may take %v of an hour", left)
	}
}

func TestReportedHitsCountInWindowsAndQuotas(t *testing.T) {
	g := newGateway(t,
		"  - {key: w, rate_limit: {unit: day, requests_per_unit: 1000}}",
		"  - {key: q, rate_limit: {unit: month, requests_per_unit: 1000}}")
	const over = "OVER_LIMIT 0/1000 24h0m0s, OVER_LIMIT 0/1000 24h0m0s, retry-after 86400"
	g.send(withCost("w=a q=a", 0), "OK 1000/1000 24h0m0s, OK 1000/1000 24h0m0s")
	g.send(withCost("w=a q=a", 600), "OK 400/1000 24h0m0s, OK 400/1000 24h0m0s")
	g.send(withCost("w=a q=a", 600), over)
	g.send(withCost("w=a q=a", 0), over)
	g.send(withCost("w=a q=a", 1), over)   // one hit is a check, and does not count
	g.send(withCost("w=a q=a", 600), over) // its request began while something was left
	g.wantBill("month/d/q=a", map[string]Hits{"2033-02": {OK: 600, OverLimit: 1200}})

	refund := withCost("w=a", 900)
	refund.Descriptors[0].IsNegativeHits = true
	g.send(refund, "OK 100/1000 24h0m0s")

	gone, cancel := context.WithCancel(t.Context())
	cancel()
	must(g.limiter.ShouldRateLimit(gone, withCost("w=a", 50)))
	g.send(withCost("w=a", 0), "OK 50/1000 24h0m0s")
}

// Envoy puts a cost from its filter state into the request, and not into the descriptors.
func TestReportedHitsOfTheWholeRequestCount(t *testing.T) {
	g := newGateway(t, "  - {key: q, rate_limit: {unit: month, requests_per_unit: 1000}}")
	g.ask("q=a", 0, "OK 999/1000 24h0m0s")
	g.ask("q=a", 600, "OK 399/1000 24h0m0s")
	g.ask("q=a", 0, "OK 398/1000 24h0m0s")
	g.ask("q=a", 600, "OVER_LIMIT 0/1000 24h0m0s, retry-after 86400")
	g.ask("q=a", 0, "OVER_LIMIT 0/1000 24h0m0s, retry-after 86400")
	g.wantBill("month/d/q=a", map[string]Hits{"2033-02": {OK: 602, OverLimit: 600}})
}

func TestARejectedCostIsNotBilledAsAdmitted(t *testing.T) {
	g := newGateway(t)
	g.send(withCost("ip=bad plan=p,tenant=t", 2), "OVER_LIMIT 0/0 1h0m0s, OK 1/3 24h0m0s, retry-after 3600") // by another limit
	g.ask("plan=p,tenant=t", 1, "OK 0/3 24h0m0s")
	g.ask("plan=p,tenant=t", 5, "OVER_LIMIT 0/3 24h0m0s, retry-after 86400")
	g.wantBill("month/d/plan=p/tenant=t", map[string]Hits{"2033-02": {OK: 1, OverLimit: 7}})
}

func TestReportedHitsPutABucketInDebt(t *testing.T) {
	g := newGateway(t, "  - {key: b, rate_limit: {unit: minute, requests_per_unit: 1000, burst: 1000}}")
	g.send(withCost("b=a", 600), "OK 400/1000 36s")
	g.send(withCost("b=a", 600), "OVER_LIMIT 400/1000 12s, retry-after 12")
	g.send(withCost("b=a", 600), "OVER_LIMIT 400/1000 12s, retry-after 12")
	g.send(withCost("b=a", 0), "OVER_LIMIT 0/1000 49s, retry-after 49")
	g.Advance(48 * time.Second)
	g.Crash()
	g.ask("b=a", 1, "OVER_LIMIT 0/1000 1s, retry-after 1")
	g.Advance(time.Second)
	g.send(withCost("b=a", 0), "OK 16/1000 59s")

	// A client that retries a costly request passes after the announced time.
	g.send(withCost("b=retries", 1000), "OK 0/1000 1m0s")
	g.send(withCost("b=retries", 500), "OVER_LIMIT 0/1000 30s, retry-after 30")
	g.Advance(30 * time.Second)
	g.send(withCost("b=retries", 500), "OK 0/1000 1m0s")
}

func TestAFloodOfSingleHitsLeavesNoDebt(t *testing.T) {
	g := newGateway(t, "count_rejected: true")
	g.ask("bucket=a", 6, "OK 0/3 2s")
	for range 10 {
		g.ask("bucket=a", 1, "OVER_LIMIT 0/3 1s, retry-after 1")
	}
	g.Advance(time.Second)
	g.ask("bucket=a", 1, "OK 2/3 2s")
}

func TestHugeReportsDoNotOverflow(t *testing.T) {
	g := newGateway(t,
		"  - {key: fast, rate_limit: {unit: week, requests_per_unit: 4294967295, burst: 4294967295}}",
		"  - {key: slow, rate_limit: {unit: week, requests_per_unit: 1, burst: 1}}")
	all := []string{"fast=a", "slow=a", "ip=a", "plan=p,tenant=t"}
	code := func(descriptor string, hits uint64) rls.RateLimitResponse_Code {
		return must(g.limiter.ShouldRateLimit(t.Context(), withCost(descriptor, hits))).GetOverallCode()
	}
	for _, descriptor := range all {
		for range 5 {
			code(descriptor, math.MaxUint32)
			code(descriptor, math.MaxUint64)
			if code(descriptor, 0) != rls.RateLimitResponse_OVER_LIMIT {
				t.Fatalf("%s admits requests", descriptor)
			}
		}
	}
	g.wantBill("month/d/plan=p/tenant=t", map[string]Hits{"2033-02": {OverLimit: 1 << 53}})
	g.Advance(367 * 24 * time.Hour)
	for _, descriptor := range all {
		if code(descriptor, 0) != rls.RateLimitResponse_OK {
			t.Errorf("%s is still in debt after a year", descriptor)
		}
	}
}

func TestARepeatedReportCountsOnce(t *testing.T) {
	g := newGateway(t)
	ctx := metadata.NewIncomingContext(t.Context(), metadata.Pairs("idempotency-key", "7"))
	for range 2 {
		if out := must(g.limiter.ShouldRateLimit(ctx, withCost("ip=a plan=p,tenant=t", 3))); out.GetOverallCode() != rls.RateLimitResponse_OVER_LIMIT {
			t.Errorf("got %v", out)
		}
		g.Advance(time.Minute) // the window ends
	}
	g.wantBill("month/d/plan=p/tenant=t", map[string]Hits{"2033-02": {OverLimit: 3}})
}

func TestCountRejected(t *testing.T) {
	const over = "OVER_LIMIT 0/0 1h0m0s, "
	t.Run("true", func(t *testing.T) {
		g := newGateway(t, "count_rejected: true")
		g.ask("ip=bad plan=p,tenant=t", 1, over+"OK 2/3 24h0m0s, retry-after 3600")
		g.ask("plan=p,tenant=t", 5, "OVER_LIMIT 0/3 24h0m0s, retry-after 86400")
		g.wantBill("month/d/plan=p/tenant=t", map[string]Hits{"2033-02": {OverLimit: 6}})
	})
	t.Run("false", func(t *testing.T) {
		g := newGateway(t, "count_rejected: false")
		g.send(withCost("ip=bad plan=p,tenant=t", 2), over+"OK 3/3 24h0m0s, retry-after 3600")
		g.wantBill("month/d/plan=p/tenant=t", nil)
	})
}

func TestShadowMode(t *testing.T) {
	g := newGateway(t,
		"  - {key: w, shadow_mode: true, rate_limit: {unit: day, requests_per_unit: 1}}",
		"  - {key: b, shadow_mode: true, rate_limit: {unit: minute, requests_per_unit: 1, burst: 1}}",
		"  - {key: q, value: a*, shadow_mode: true, rate_limit: {unit: month, requests_per_unit: 1}}",
		"count_rejected: false")
	g.ask("w=a b=a q=a", 1, "OK 0/1 24h0m0s, OK 0/1 1m0s, OK 0/1 24h0m0s")
	g.ask("w=a b=a q=a ip=a", 1, "OK 0/1 24h0m0s, OK 0/1 1m0s, OK 0/1 24h0m0s, OK 1/2 1m0s")
	g.ask("q=a ip=a", 2, "OK 0/1 24h0m0s, OVER_LIMIT 1/2 1m0s, retry-after 60")
	g.wantBill("month/d/q=a", map[string]Hits{"2033-02": {OK: 2}})
	g.Advance(time.Minute)
	g.ask("b=a", 1, "OK 0/1 1m0s") // the bucket has no debt

	var page strings.Builder
	g.limiter.metrics.WritePrometheus(&page)
	const want = `limiter_shadow_rejections_total{limit="d/b"} 1
limiter_shadow_rejections_total{limit="d/q=a*"} 2
limiter_shadow_rejections_total{limit="d/w"} 1
`
	if page.String() != want {
		t.Errorf("the metrics are\n%s", &page)
	}
}

func TestSharedWildcard(t *testing.T) {
	g := newGateway(t, "  - {key: path, value: /*/files/*, share_threshold: true, rate_limit: {unit: minute, requests_per_unit: 5}}")
	g.ask("path=/a/files/x path=/b/c/files/ path=/files/x", 1, "OK 4/5 1m0s, OK 3/5 1m0s, OK")
}

func TestAUnitMultiplierIsNamed(t *testing.T) {
	g := newGateway(t)
	in := request("other=x", 1)
	own := &common.RateLimitDescriptor_RateLimitOverride{RequestsPerUnit: 2, Unit: envoy.RateLimitUnit_SECOND, UnitMultiplier: wrapperspb.UInt32(1)}
	in.Descriptors[0].Limit = own
	g.send(in, "OK 1/2 1s")
	for _, multiplier := range []uint32{0, 3600} {
		own.UnitMultiplier = wrapperspb.UInt32(multiplier)
		if _, err := g.limiter.ShouldRateLimit(t.Context(), in); status.Code(err) != codes.InvalidArgument || !strings.Contains(err.Error(), "unit_multiplier") {
			t.Errorf("%v: got %v", own, err)
		}
	}
}

func TestMatching(t *testing.T) {
	g := newGateway(t)
	g.ask("ip=good plan=p ip=a,tenant=t tenant=t", 100, "OK, OK, OK, OK")
	g.ask("ip=bad", 1, "OVER_LIMIT 0/0 1h0m0s, retry-after 3600")
	g.ask("ip=10.1 ip=10.2 ip=11.1 ip=11.2", 1, "OK 4/5 1m0s, OK 4/5 1m0s, OK 4/5 1m0s, OK 3/5 1m0s")
	g.ask("ip=a vip=v", 5, "OK, OK 4/9 168h0m0s")
	long := "ip={" + strings.Repeat("é", 1000)
	g.ask(long+"a} "+long+"b}", 1, "OK 1/2 1m0s, OK 1/2 1m0s")
	g.ask("plan=p/tenant=t,tenant=u plan=p,tenant=t/tenant=u", 1, "OK 2/3 24h0m0s, OK 2/3 24h0m0s")
}

func TestOptionsOfARequest(t *testing.T) {
	g := newGateway(t)
	in := request("other=x", 1)
	d := in.GetDescriptors()[0]
	d.Limit, d.HitsAddend = &common.RateLimitDescriptor_RateLimitOverride{RequestsPerUnit: 4, Unit: envoy.RateLimitUnit_YEAR}, wrapperspb.UInt64(4)
	g.send(in, "OK 0/4 7368h0m0s")
	for _, hits := range []uint64{0, math.MaxUint64} {
		d.HitsAddend = wrapperspb.UInt64(hits)
		g.send(in, "OVER_LIMIT 0/4 7368h0m0s, retry-after 26524800")
	}
	d.IsNegativeHits = true
	g.send(in, "OK 4/4 7368h0m0s")

	d.Limit.Unit = envoy.RateLimitUnit_UNKNOWN
	for _, bad := range []*rls.RateLimitRequest{in, request("", 1)} {
		if _, err := g.limiter.ShouldRateLimit(t.Context(), bad); status.Code(err) != codes.InvalidArgument {
			t.Errorf("%v: got %v", bad, err)
		}
	}
	in.Domain = "unknown"
	g.send(in, "OK")
}

// TestStoredStatesStillLoad compares the types with those of earlier versions, beginning with 0.10.0.
func TestStoredStatesStillLoad(t *testing.T) {
	t.Parallel()
	grainstest.CheckTypes(t, "testdata/types.json", kinds()...)
}

// stored returns the number of grains of a kind.
func stored[S any](g gateway, kind grains.Name) (n int) {
	for _, err := range grains.All[S](g.t.Context(), g, kind, grains.Range[string]{}) {
		n += must(1, err)
	}
	return n
}

func TestIdleKeysAreForgotten(t *testing.T) {
	g := newGateway(t)
	g.ask("ip=a bucket=b plan=p,tenant=t", 1, "OK 1/2 1m0s, OK 5/3 1s, OK 2/3 24h0m0s")
	for i, pause := range []time.Duration{0, 10 * time.Second, time.Minute, 367 * 24 * time.Hour} {
		g.Advance(pause)
		if n := stored[Window](g, WindowKind) + stored[Bucket](g, BucketKind) + stored[Quota](g, QuotaKind); n != 3-i {
			t.Errorf("after another %v, there are %d keys", pause, n)
		}
	}
}
