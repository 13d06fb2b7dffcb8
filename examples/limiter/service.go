package main

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/VictoriaMetrics/metrics"
	core "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	common "github.com/envoyproxy/go-control-plane/envoy/extensions/common/ratelimit/v3"
	rls "github.com/envoyproxy/go-control-plane/envoy/service/ratelimit/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
)

// service implements Envoy's rate limit API.
type service struct {
	rls.UnimplementedRateLimitServiceServer

	to      handles.Invoker
	domains map[string]domain
	metrics *metrics.Set
	warning sync.Once
}

// A check is a descriptor of a request that has a limit.
type check struct {
	take   Take
	key    string // of the grain
	limit  *rateLimit
	got    *Status // nil until the grain has answered
	status *rls.RateLimitResponse_DescriptorStatus
}

// patience is how long a take goes on if its hits must not be lost.
const patience = 30 * time.Second

// ShouldRateLimit counts a request for all its limits, or for none.
func (s *service) ShouldRateLimit(ctx context.Context, in *rls.RateLimitRequest) (*rls.RateLimitResponse, error) {
	out := &rls.RateLimitResponse{OverallCode: rls.RateLimitResponse_OK}
	checks, err := s.plan(in, out)
	if err != nil {
		s.warning.Do(func() { // by default, Envoy hides the error and serves the request
			slog.WarnContext(ctx, "a request is invalid; later ones are not logged", "err", err)
		})
		return nil, status.Error(codes.InvalidArgument, err.Error())
	}
	if len(checks) == 0 {
		return out, nil
	}
	wait, err := s.decide(ctx, checks, s.countsRejected(in.GetDomain(), checks))
	if e, ok := errors.AsType[*failure.Error](err); ok {
		return nil, status.Error(codes.Code(e.Reason.Code()), e.Error())
	}
	if err != nil {
		return nil, err
	}
	for _, c := range checks {
		wait = max(wait, s.report(c))
	}
	if wait > 0 {
		out.OverallCode = rls.RateLimitResponse_OVER_LIMIT
		out.ResponseHeadersToAdd = []*core.HeaderValue{{Key: "retry-after", Value: strconv.FormatInt(seconds(wait), 10)}}
	}
	return out, nil
}

// seconds rounds up, because Envoy drops a fraction, and a client would retry too early.
func seconds(d time.Duration) int64 { return int64((d + time.Second - 1) / time.Second) }

// decide takes the hits of all checks. If a limit refuses, it returns the time to wait, and forces the hits if they must count.
func (s *service) decide(ctx context.Context, checks []*check, mustCount bool) (wait time.Duration, _ error) {
	// By default, Envoy serves a request whose check has timed out, so a quota must still count it.
	taking := ctx
	if mustCount || slices.ContainsFunc(checks, func(c *check) bool { return c.take.Unit == month }) {
		var cancel context.CancelFunc
		taking, cancel = context.WithTimeout(context.WithoutCancel(ctx), patience)
		defer cancel()
	}
	err := s.take(taking, checks)
	switch e, _ := errors.AsType[*failure.Error](err); {
	case e.NotNow():
		wait = e.RetryAfter
	case mustCount && errors.Is(err, failure.IDReused): // an earlier try has forced the hits, and its result is stored
	default:
		return 0, err
	}
	if !mustCount {
		s.peek(ctx, checks)
		return wait, nil
	}
	for _, c := range checks {
		c.take.Forced = true
	}
	return wait, s.take(taking, checks)
}

func (s *service) take(ctx context.Context, checks []*check) error {
	id := strings.Join(metadata.ValueFromIncomingContext(ctx, "idempotency-key"), ",")
	if len(checks) > 1 {
		return s.takeAll(ctx, id, checks)
	}
	c := checks[0]
	got, err := c.methods().Take.IdempotencyKey(id).Call(ctx, s.to, c.key, c.take)
	c.record(got, err)
	return err
}

func (s *service) takeAll(ctx context.Context, id string, checks []*check) error {
	txn := handles.NewTxn(s.to, checks[0].key).IdempotencyKey(id)
	replies := make([]grains.Reply[Status], len(checks))
	for i, c := range checks {
		replies[i] = c.methods().Take.In(txn, c.key, c.take)
	}
	err := txn.Commit(ctx)
	for i, c := range checks {
		if err == nil {
			c.record(replies[i].Value())
		} else if own := replies[i].Verdict(); own != nil && !errors.Is(own, err) { // a call without a verdict has the error of all
			c.record(Status{}, own)
		}
	}
	return err
}

// peek reads the statuses that a refused transaction has withheld. It leaves time to deliver the rejection,
// and ignores failures, because Envoy would serve the request after an error.
func (s *service) peek(ctx context.Context, checks []*check) {
	if deadline, ok := ctx.Deadline(); ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, time.Until(deadline)/2)
		defer cancel()
	}
	var all sync.WaitGroup
	for _, c := range checks {
		if c.got == nil {
			all.Go(func() { c.record(c.methods().Peek.Call(ctx, s.to, c.key, c.take)) })
		}
	}
	all.Wait()
}

// limitMethods are the methods that all three kinds have.
type limitMethods struct {
	Take grains.WriteMethod[Take, Status]
	Peek grains.ReadMethod[Take, Status]
}

func (c *check) methods() limitMethods {
	switch {
	case c.take.Burst != 0:
		return limitMethods{BucketMethods.Take, BucketMethods.Peek}
	case c.take.Unit == month:
		return limitMethods{QuotaMethods.Take, QuotaMethods.Peek}
	default:
		return limitMethods{WindowMethods.Take, WindowMethods.Peek}
	}
}

// record keeps the status from a grain's reply or refusal.
func (c *check) record(got Status, err error) {
	switch e, _ := errors.AsType[*failure.Error](err); {
	case err == nil:
		c.got = &got
	case e.NotNow():
		left, _ := strconv.ParseInt(e.Details()["left"], 10, 64)
		c.got = &Status{Left: left, Reset: e.RetryAfter, Over: true}
	}
}

// report fills in the status of a check in the response. If the check rejects the request, it returns the time to wait.
func (s *service) report(c *check) time.Duration {
	if c.got == nil {
		return 0
	}
	unit := rls.RateLimitResponse_RateLimit_Unit(rls.RateLimitResponse_RateLimit_Unit_value[strings.ToUpper(string(c.take.Unit))])
	c.status.CurrentLimit = &rls.RateLimitResponse_RateLimit{Name: c.limit.Name, RequestsPerUnit: uint32(c.take.Limit), Unit: unit}
	c.status.LimitRemaining = uint32(c.got.Left)
	c.status.DurationUntilReset = &durationpb.Duration{Seconds: seconds(c.got.Reset)}
	switch {
	case !c.got.Over:
		return 0
	case c.take.Shadow:
		s.metrics.GetOrCreateCounter(fmt.Sprintf("limiter_shadow_rejections_total{limit=%q}", c.limit.shadow)).Inc()
		return 0
	default:
		c.status.Code = rls.RateLimitResponse_OVER_LIMIT
		return c.got.Reset
	}
}

// plan adds a status to the response for each descriptor of a request, and returns the checks that must fill them in.
func (s *service) plan(in *rls.RateLimitRequest, out *rls.RateLimitResponse) (checks []*check, _ error) {
	if in.GetDomain() == "" || len(in.GetDescriptors()) == 0 {
		return nil, errors.New("a request needs a domain and a descriptor")
	}
	var replaced []limitName
	for _, d := range in.GetDescriptors() {
		c := &check{status: &rls.RateLimitResponse_DescriptorStatus{Code: rls.RateLimitResponse_OK}}
		out.Statuses = append(out.Statuses, c.status)
		var path string
		if c.limit, path = s.find(in.GetDomain(), d); c.limit == nil {
			continue
		}
		if d.GetLimit() != nil {
			if err := c.limit.check(); err != nil {
				return nil, fmt.Errorf("the limit in the descriptor %s: %w", path, err)
			}
		}
		replaced = append(replaced, c.limit.Replaces...)
		if c.limit.Unlimited {
			c.status.LimitRemaining = math.MaxUint32
			continue
		}
		c.take = Take{Rule: c.limit.rule(), Hits: hitsOf(in, d)}
		c.key = shorten(string(c.take.Unit) + "/" + path)
		checks = append(checks, c)
	}
	return slices.DeleteFunc(checks, func(c *check) bool { return slices.Contains(replaced, limitName{c.limit.Name}) }), nil
}

// countsRejected reports whether a request counts even if it is rejected. Envoy reports a cost after a response in the same
// form in which it asks for one in advance, so by default, every cost counts, as in Envoy's own limiter.
func (s *service) countsRejected(domain string, checks []*check) bool {
	if choice := s.domains[domain].CountRejected; choice != nil {
		return *choice
	}
	return slices.ContainsFunc(checks, func(c *check) bool { return c.take.Hits > 1 })
}

// find returns the limit of a request's descriptor, or nil, and the path that identifies its count. The values
// come from the public, so the path escapes them: braces in a key would choose the grain's shard.
func (s *service) find(domain string, d *common.RateLimitDescriptor) (limit *rateLimit, _ string) {
	rules, known := s.domains[domain]
	level, own := rules.Descriptors, d.GetLimit()
	var path strings.Builder
	path.WriteString(url.QueryEscape(domain))
	for _, entry := range d.GetEntries() {
		found, value := level.match(entry.GetKey(), entry.GetValue()), entry.GetValue()
		limit, level = nil, nil
		if found != nil {
			limit, level = found.Limit, found.Descriptors
			if found.Shared && own == nil {
				value = found.Value
			}
		}
		path.WriteString("/" + url.QueryEscape(entry.GetKey()) + "=" + url.QueryEscape(value))
	}
	if known && own != nil {
		limit = &rateLimit{Unit: own.GetUnit().String(), Requests: new(count(own.GetRequestsPerUnit()))}
		if multiplier := own.GetUnitMultiplier(); multiplier != nil {
			limit.Multiplier = new(count(multiplier.GetValue()))
		}
	}
	return limit, path.String()
}

// shorten replaces the end of a key that is too long for a grain with its hash.
func shorten(key string) string {
	const longest = 256
	if len(key) <= longest {
		return key
	}
	return fmt.Sprintf("%s#%x", key[:longest], sha256.Sum256([]byte(key)))
}

func hitsOf(in *rls.RateLimitRequest, d *common.RateLimitDescriptor) int64 {
	hits := int64(max(in.GetHitsAddend(), 1))
	if own := d.GetHitsAddend(); own != nil {
		hits = int64(min(own.GetValue(), maxHits))
	}
	if d.GetIsNegativeHits() {
		return -hits
	}
	return hits
}
