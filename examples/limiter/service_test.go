package main

import (
	"context"
	"fmt"
	"maps"
	"math"
	"strings"
	"testing"
	"time"

	common "github.com/envoyproxy/go-control-plane/envoy/extensions/common/ratelimit/v3"
	rls "github.com/envoyproxy/go-control-plane/envoy/service/ratelimit/v3"
	envoy "github.com/envoyproxy/go-control-plane/envoy/type/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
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

// newGateway returns a gateway whose time is a day before the end of a February, on a Monday.
func newGateway(t *testing.T) gateway {
	t.Helper()
	t.Parallel()
	w := grainstest.New(t, kinds()...)
	w.SetTime(time.Date(2033, time.February, 28, 0, 0, 0, 0, time.UTC))
	return gateway{w, t, &service{to: w, domains: map[string]descriptors{"d": must(parse([]byte(testLimits))).Descriptors}}}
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

func TestWindow(t *testing.T) {
	g := newGateway(t)
	g.Advance(20 * time.Second)
	g.ask("ip=a", 0, "OK 1/2 40s")
	g.ask("ip=a", 2, "OVER_LIMIT 1/2 40s, retry-after 40")
	g.Crash()
	g.ask("ip=a", 1, "OK 0/2 40s")
	g.ask("ip=b", 1, "OK 1/2 40s")
	g.Advance(40*time.Second - time.Millisecond)
	g.ask("ip=a", 1, "OVER_LIMIT 0/2 1ms, retry-after 1")
	g.Advance(time.Millisecond)
	g.ask("ip=a", 1, "OK 1/2 1m0s")
}

func TestBucket(t *testing.T) {
	g := newGateway(t)
	g.ask("bucket=a", math.MaxUint32, "OVER_LIMIT 6/3 334ms, retry-after 1")
	g.ask("bucket=a", 6, "OK 0/3 2s")
	g.ask("bucket=a", 1, "OVER_LIMIT 0/3 334ms, retry-after 1")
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
	g.ask("bucket=a", 1, "OK 5/3 334ms")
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
	if used := must(QuotaAt(g, "month/d/plan=p/tenant=t").Usage(t.Context())); !maps.Equal(used, map[string]int64{"2033-02": 3, "2033-03": 2}) {
		t.Errorf("the usage is %v", used)
	}
}

func TestARequestCountsForAllLimitsOrNone(t *testing.T) {
	g := newGateway(t)
	const all = "ip=a other=x plan=p,tenant=t bucket=b"
	g.ask(all, 2, "OK 0/2 1m0s, OK, OK 1/3 24h0m0s, OK 4/3 667ms")
	g.ask(all, 1, "OVER_LIMIT 0/2 1m0s, OK, OK, OK, retry-after 60")
	g.ask(all, 2, "OVER_LIMIT 0/2 1m0s, OK, OVER_LIMIT 1/3 24h0m0s, OK, retry-after 86400")
	g.ask("plan=p,tenant=t bucket=b", 1, "OK 0/3 24h0m0s, OK 3/3 1s")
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

// stored returns the number of grains of a kind.
func stored[S any](g gateway, kind grains.Name) (n int) {
	for _, err := range grains.All[S](g.t.Context(), g, kind, grains.Range[string]{}) {
		n += must(1, err)
	}
	return n
}

func TestIdleKeysAreForgotten(t *testing.T) {
	g := newGateway(t)
	g.ask("ip=a bucket=b plan=p,tenant=t", 1, "OK 1/2 1m0s, OK 5/3 334ms, OK 2/3 24h0m0s")
	for i, pause := range []time.Duration{0, 10 * time.Second, time.Minute, 367 * 24 * time.Hour} {
		g.Advance(pause)
		if n := stored[Window](g, WindowKind) + stored[Bucket](g, BucketKind) + stored[Quota](g, QuotaKind); n != 3-i {
			t.Errorf("after another %v, there are %d keys", pause, n)
		}
	}
}
